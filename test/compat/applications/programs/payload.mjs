/**
 * Payload with a node's URL. It generates its own migrations, and rebuilds the table to change a
 * default.
 */

import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { sqliteAdapter } from "@payloadcms/db-sqlite";
import { buildConfig, getPayload } from "payload";

export async function open({ file, url = `file:${file}` }, version) {
  const fields = [
    { name: "title", type: "text", unique: true, ...(version === 2 && { defaultValue: "none" }) },
    { name: "price", type: "number" },
    { name: "isPublic", type: "checkbox" },
    { name: "facts", type: "json" },
    { name: "tags", type: "array", fields: [{ name: "name", type: "text" }] },
    { name: "related", type: "relationship", relationTo: "posts", hasMany: true },
  ];
  const config = buildConfig({
    secret: "only for this test",
    telemetry: false,
    typescript: { autoGenerate: false },
    collections: [{ slug: "posts", fields }],
    db: sqliteAdapter({ client: { url }, push: false, migrationDir: `${process.cwd()}/payload` }),
  });
  const payload = await getPayload({ config });
  await payload.db.createMigration({
    payload,
    migrationName: `v${version}`,
    forceAcceptWarning: true,
  });
  await payload.db.migrate({ migrations: await migrations(payload.db.migrationDir) });
  const collection = "posts";
  return {
    add(n) {
      const tags = ["a", "b"].map((name) => ({ id: `${n}${name}`, name }));
      const data = { title: `post ${n}`, price: n / 4, isPublic: n % 2 === 0, facts: { n }, tags };
      return payload.create({ collection, data: { ...data, related: n > 1 ? [1] : [] } });
    },
    async read() {
      const { docs } = await payload.find({ collection, sort: "id", depth: 0, pagination: false });
      return docs.map(({ createdAt: _, updatedAt: __, ...post }) => post);
    },
  };
}

/**
 * Loads the generated migrations, without the timestamps in their names. Node cannot run Payload's
 * type imports unmodified.
 */
async function migrations(dir) {
  const files = readdirSync(dir).filter((file) => /_v\d\.ts$/.test(file));
  return Promise.all(
    files.sort().map(async (file, at) => {
      const path = `${dir}/${file}`;
      writeFileSync(path, readFileSync(path, "utf8").replace(/import \{.*\}/, "import { sql }"));
      return { name: `v${at + 1}`, ...(await import(path)) };
    }),
  );
}
