/** TypeORM with balsa/typeorm. It generates a migration that rebuilds the table, and runs it. */

import { BalsaDataSource } from "balsa/typeorm";
import { DataSource, EntitySchema } from "typeorm";
import { postOf, tags } from "./post.mjs";

export async function open({ file, endpoints }, version) {
  const id = { type: Number, primary: true, generated: true };
  const Post = new EntitySchema({
    name: "post",
    columns: {
      id,
      title: { type: String, unique: true, ...(version === 2 && { default: "none" }) },
      price: { type: "real" },
      isPublic: { type: Boolean },
      published: { type: Date },
      facts: { type: "simple-json" },
    },
    relations: { tags: { type: "one-to-many", target: "tag", inverseSide: "post", cascade: true } },
  });
  const Tag = new EntitySchema({
    name: "tag",
    columns: { id, name: { type: String } },
    relations: { post: { type: "many-to-one", target: "post", onDelete: "CASCADE" } },
  });
  const options = { entities: [Post, Tag] };
  const dataSource = file
    ? new DataSource({ type: "better-sqlite3", database: file, ...options })
    : new BalsaDataSource({ endpoints }, options);
  await dataSource.initialize();
  // These are the statements that `typeorm migration:generate` would write to a file.
  const { upQueries } = await dataSource.driver.createSchemaBuilder().log();
  dataSource.migrations.push({
    name: `Version170000000000${version}`,
    async up(runner) {
      for (const { query, parameters } of upQueries) await runner.query(query, parameters);
    },
  });
  await dataSource.runMigrations();
  const posts = dataSource.getRepository(Post);
  return {
    add(n) {
      return posts.save({ ...postOf(n), tags: tags() });
    },
    read: () =>
      posts.find({ relations: { tags: true }, order: { id: "ASC", tags: { id: "ASC" } } }),
  };
}
