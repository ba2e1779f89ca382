/**
 * Strapi, on Knex and better-sqlite3. Each write publishes a document with two components through
 * the admin panel's API.
 */

import { ADMIN, type WholeApplication } from "./instance.ts";

const POSTS = "/content-manager/collection-types/api::post.post";
const NAME = { name: { type: "string" } };
const PROJECT = {
  "package.json": {
    name: "blog",
    version: "1.0.0",
    dependencies: { "@strapi/strapi": "*" },
    strapi: { telemetryDisabled: true },
  },
  "public/uploads/.gitkeep": "",
  "favicon.png": "",
  "config/database.json": {
    connection: { client: "sqlite", connection: { filename: "data.db" }, useNullAsDefault: true },
  },
  "config/admin.json": {
    serveAdminPanel: false,
    auth: { secret: "secret" },
    apiToken: { salt: "salt" },
    transfer: { token: { salt: "salt" } },
    secrets: { encryptionKey: "key" },
  },
  "src/components/blog/tag.json": {
    collectionName: "tags",
    info: { displayName: "Tag" },
    attributes: NAME,
  },
  "src/api/post/content-types/post/schema.json": {
    kind: "collectionType",
    collectionName: "posts",
    info: { singularName: "post", pluralName: "posts", displayName: "Post" },
    options: { draftAndPublish: true },
    attributes: { ...NAME, tags: { type: "component", component: "blog.tag", repeatable: true } },
  },
};

export const STRAPI: WholeApplication = {
  name: "Strapi",
  packages: ["@strapi/strapi@5.61.0", "better-sqlite3@13.2.0"],
  file: "data.db",
  varying: /_at$|\.(document_id|time|password|access_key|encrypted_key|session_id)$/,
  random: /"weeklySchedule".*/g,
  async start(app) {
    for (const [file, content] of Object.entries(PROJECT)) app.write(file, content);
    app.write("config/server.json", {
      host: "127.0.0.1",
      port: app.options.port,
      app: { keys: ["key"] },
      logger: { updates: { enabled: false } },
    });
    app.spawn("@strapi/strapi/bin/strapi.js start", {});
    await app.logged("Strapi started successfully");
    const { data } = await app.request<{ data: { token: string } }>("POST /admin/register-admin", {
      ...ADMIN,
      firstname: "Ada",
    });
    app.headers["authorization"] = `Bearer ${data.token}`;
    const posts = () =>
      app.request<{ results: { name: string; documentId: string }[] }>(
        `GET ${POSTS}?pageSize=100&sort=name`,
      );
    return {
      add: (name) =>
        app.request(`POST ${POSTS}/actions/publish`, {
          name,
          tags: [{ name: "a" }, { name: "b" }],
        }),
      list: async () => (await posts()).results.map(({ name }) => name),
      finish: async () => app.request(`DELETE ${POSTS}/${(await posts()).results[0]?.documentId}`),
    };
  },
};
