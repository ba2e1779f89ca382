/**
 * AdonisJS Lucid with its libSQL client and a node's URL, or with `sqlite3` on the file. `alter()`
 * rebuilds the table.
 */

import { mkdirSync, writeFileSync } from "node:fs";
import { pathToFileURL } from "node:url";
import { Emitter } from "@adonisjs/core/events";
import { AppFactory } from "@adonisjs/core/factories/app";
import { LoggerFactory } from "@adonisjs/core/factories/logger";
import { Database } from "@adonisjs/lucid/database";
import { MigrationRunner } from "@adonisjs/lucid/migration";
import { BaseModel, column } from "@adonisjs/lucid/orm";
import { BaseSchema } from "@adonisjs/lucid/schema";

export class Version1 extends BaseSchema {
  up() {
    this.schema.createTable("posts", (table) => {
      table.increments("id");
      table.string("title").unique();
      table.double("price");
      table.boolean("is_public");
    });
    this.schema.createTable("tags", (table) => {
      table.integer("post_id").references("posts.id").onDelete("CASCADE");
      table.string("name");
    });
  }
}

export class Version2 extends BaseSchema {
  up() {
    this.schema.alterTable("posts", (table) => table.string("title").defaultTo("none").alter());
  }
}

class Post extends BaseModel {}
column({ isPrimary: true })(Post.prototype, "id");
for (const name of ["title", "price", "isPublic"]) column()(Post.prototype, name);

export async function open({ file, url }, version) {
  mkdirSync("database/migrations", { recursive: true });
  writeFileSync(
    `database/migrations/${version}.js`,
    `export { Version${version} as default } from "../../lucid.mjs";`,
  );
  const app = new AppFactory().create(pathToFileURL("./"), () => {});
  await app.init();
  const main = {
    client: file ? "sqlite3" : "libsql",
    connection: { filename: file ?? url },
    useNullAsDefault: true,
  };
  const db = new Database(
    { connection: "main", connections: { main } },
    new LoggerFactory().create(),
    new Emitter(app),
  );
  const runner = new MigrationRunner(db, app, { direction: "up" });
  await runner.run();
  if (runner.error) throw runner.error;
  Post.useAdapter(db.modelAdapter());
  return {
    add: (n) =>
      db.transaction(async (client) => {
        const { id } = await Post.create(
          { title: `post ${n}`, price: n / 4, isPublic: n % 2 === 0 },
          { client },
        );
        await client.table("tags").multiInsert(["a", "b"].map((name) => ({ post_id: id, name })));
      }),
    read: () => Post.query().orderBy("id"),
  };
}
