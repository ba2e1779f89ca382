/**
 * Directus, on Knex and `sqlite3`. Its API creates two related collections, and later rebuilds the
 * parent's table.
 */

import { cpSync } from "node:fs";
import { join } from "node:path";
import { cachedPackages } from "../../support/programs/npm-packages.ts";
import { ADMIN, type WholeApplication } from "./instance.ts";

const ID = {
  field: "id",
  type: "integer",
  schema: { is_primary_key: true, has_auto_increment: true },
};
const NAME = { field: "name", type: "string" };
const COLLECTIONS = {
  post: [ID, NAME, { field: "tags", type: "alias", meta: { special: ["o2m"] } }],
  tag: [ID, NAME, { field: "post", type: "integer" }],
};

export const DIRECTUS: WholeApplication = {
  name: "Directus",
  packages: ["directus@12.4.0"],
  addon: "sqlite3/build/Release/node_sqlite3.node",
  file: "data.db",
  varying: /\.(timestamp|password|last_access|expires|token)$/,
  async start(app) {
    const env = {
      HOST: "127.0.0.1",
      PORT: `${app.options.port}`,
      DB_CLIENT: "sqlite3",
      DB_FILENAME: "data.db",
      SECRET: "secret",
      ADMIN_EMAIL: ADMIN.email,
      ADMIN_PASSWORD: ADMIN.password,
      SERVE_APP: "false",
      TELEMETRY: "false",
      PRESSURE_LIMITER_ENABLED: "false",
    };
    // Directus loads isolated-vm, which this test does not use. Its version has no binary on npm,
    // so a later one supplies it.
    const prebuilt = join(
      await cachedPackages("isolated-vm", ["isolated-vm@7.0.2"]),
      "node_modules/isolated-vm/prebuilds",
    );
    const binary = `${process.platform}-${process.arch}/isolated-vm.abi137${process.platform === "linux" ? ".glibc" : ""}.node`;
    cpSync(join(prebuilt, binary), join(app.options.modules, "isolated-vm/out/isolated_vm.node"));
    app.write("package.json", {});
    // The command `directus` runs this script, after it has looked for updates on the internet.
    await app.run("@directus/api/dist/cli/run.js bootstrap", env);
    app.spawn("@directus/api/dist/cli/run.js start", env);
    await app.logged("Server started");
    const { data } = await app.request<{ data: { access_token: string } }>(
      "POST /auth/login",
      ADMIN,
    );
    app.headers["authorization"] = `Bearer ${data.access_token}`;
    for (const [collection, fields] of Object.entries(COLLECTIONS))
      await app.request("POST /collections", { collection, fields, schema: {}, meta: {} });
    await app.request("POST /relations", {
      collection: "tag",
      field: "post",
      related_collection: "post",
      meta: { one_field: "tags" },
      schema: { on_delete: "CASCADE" },
    });
    return {
      add: (name) =>
        app.request("POST /items/post", { name, tags: [{ name: "a" }, { name: "b" }] }),
      list: async () =>
        (await app.request<{ data: { name: string }[] }>("GET /items/post")).data.map(
          ({ name }) => name,
        ),
      async finish() {
        await app.request("PATCH /fields/post/name", {
          ...NAME,
          schema: { default_value: "none" },
        });
        await app.request("DELETE /items/post/1");
      },
    };
  },
};
