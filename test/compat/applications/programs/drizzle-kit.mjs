/** `drizzle-kit push` with the URL of a node, which rebuilds the table to change a column. The queries use balsa/drizzle. */

import { execFileSync } from "node:child_process";
import { connect } from "balsa";
import { drizzle } from "balsa/drizzle";
import { eq } from "drizzle-orm";
import { drizzle as drizzleOnFile } from "drizzle-orm/better-sqlite3";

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
      const values = {
        title: `post ${n}`,
        price: n / 4,
        isPublic: n % 2 === 0,
        published: new Date(n * 1e11),
      };
      const { lastInsertRowid } = await orm.insert(post).values({ ...values, facts: { n } });
      await orm.insert(tag).values(["a", "b"].map((name) => ({ post: lastInsertRowid, name })));
    },
    read: () =>
      orm.select().from(post).innerJoin(tag, eq(tag.post, post.id)).orderBy(post.id, tag.name),
  };
}
