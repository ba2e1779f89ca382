/** Sequelize with balsa/sqlite3. `changeColumn` rebuilds the table. */

import balsa from "balsa/sqlite3";
import { DataTypes, Sequelize } from "sequelize";
import { postOf, tags } from "./post.mjs";

export async function open({ file = "app.db", endpoints }, version) {
  if (endpoints) balsa.useCluster(file, { endpoints });
  const driver = endpoints && { dialectModule: balsa };
  const sequelize = new Sequelize({ dialect: "sqlite", storage: file, logging: false, ...driver });
  const title = {
    type: DataTypes.STRING,
    unique: true,
    ...(version === 2 && { defaultValue: "none" }),
  };
  const { DOUBLE, BOOLEAN, DATE, BLOB, STRING } = DataTypes;
  const Post = sequelize.define("post", {
    title,
    price: DOUBLE,
    isPublic: BOOLEAN,
    published: DATE,
    facts: DataTypes.JSON,
    image: BLOB,
  });
  const Tag = sequelize.define("tag", { name: STRING });
  Post.hasMany(Tag, { onDelete: "CASCADE" });
  await sequelize.sync();
  if (version === 2) {
    // Without this, the rebuild would delete the tags when running on a file.
    await sequelize.query("PRAGMA foreign_keys = OFF");
    await sequelize.getQueryInterface().changeColumn("posts", "title", title);
    await sequelize.query("PRAGMA foreign_keys = ON");
  }
  const attributes = { exclude: ["createdAt", "updatedAt"] };
  return {
    add(n) {
      const values = {
        ...postOf(n),
        image: Buffer.from([0, n]),
        tags: tags(),
      };
      return sequelize.transaction((transaction) =>
        Post.create(values, { include: Tag, transaction }),
      );
    },
    read: () =>
      Post.findAll({ attributes, include: { model: Tag, attributes }, order: ["id", [Tag, "id"]] }),
  };
}
