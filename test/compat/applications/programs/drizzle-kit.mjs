/**
 * `drizzle-kit push` against a node's URL. It rebuilds the table to change a column. The queries
 * use balsa/drizzle.
 */

import { execFileSync } from "node:child_process";
import { connect } from "balsa";
import { drizzle } from "balsa/drizzle";
import { eq } from "drizzle-orm";
import { drizzle as drizzleOnFile } from "drizzle-orm/better-sqlite3";
import { postOf, tags } from "./post.mjs";

export async function open({ file, endpoints, url = `file:${file}` }, version) {
  process.env.SCHEMA_VERSION = version;
  const push = [
    "push",
    "--force",
    "--dialect=sqlite",
    "--schema=drizzle-schema.mjs",
    `--url=${url}`,
  ];
  execFileSync(process.execPath, ["../../node_modules/drizzle-kit/bin.cjs", ...push], {
    stdio: "inherit",
  });
  const { post, tag } = await import("./drizzle-schema.mjs");
  const orm = file ? drizzleOnFile(file) : drizzle(connect({ endpoints }));
  return {
    async add(n) {
      const { lastInsertRowid } = await orm.insert(post).values(postOf(n));
      await orm.insert(tag).values(tags().map((one) => ({ post: lastInsertRowid, ...one })));
    },
    read: () =>
      orm.select().from(post).innerJoin(tag, eq(tag.post, post.id)).orderBy(post.id, tag.name),
  };
}
