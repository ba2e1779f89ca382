/** MikroORM with its libSQL driver and a node's URL. `schema.update()` rebuilds the table. */

import { EntitySchema, MikroORM } from "@mikro-orm/libsql";
import { postOf, tags } from "./post.mjs";

export async function open({ file, url = file }, version) {
  const id = { type: "integer", primary: true };
  const Post = new EntitySchema({
    name: "Post",
    properties: {
      id,
      title: { type: "string", unique: true, ...(version === 2 && { default: "none" }) },
      price: { type: "double" },
      isPublic: { type: "boolean" },
      published: { type: "datetime" },
      facts: { type: "json" },
      tags: { kind: "1:m", entity: () => Tag, mappedBy: "post" },
    },
  });
  const Tag = new EntitySchema({
    name: "Tag",
    properties: {
      id,
      name: { type: "string" },
      post: { kind: "m:1", entity: () => Post, deleteRule: "cascade" },
    },
  });
  const orm = await MikroORM.init({ dbName: url, entities: [Post, Tag] });
  await orm.schema.update();
  return {
    add(n) {
      const em = orm.em.fork();
      em.create(Post, { ...postOf(n), tags: tags() });
      return em.flush();
    },
    read: () => orm.em.fork().findAll(Post, { populate: ["tags"], orderBy: { id: "asc" } }),
  };
}
