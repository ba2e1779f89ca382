/**
 * NocoDB, on Knex and `sqlite3`. Each write inserts a record. Its API then adds columns to that
 * table, for which it sets `PRAGMA legacy_alter_table`.
 */

import { deepStrictEqual } from "node:assert";
import { cachedPackages } from "../../support/programs/npm-packages.ts";
import { ADMIN, type WholeApplication } from "./instance.ts";

/** The package is a library without a command, so a project supplies the HTTP server. */
const SERVER = `
const app = require("express")();
const { Noco } = require("nocodb");
const server = app.listen(process.env.PORT, "127.0.0.1", async () => {
  app.use(await Noco.init({}, server, app));
  console.log("NocoDB is ready");
});`;
const ADDED_COLUMNS = [
  { title: "price", uidt: "Number" },
  { title: "due", uidt: "Date" },
  {
    title: "state",
    uidt: "SingleSelect",
    colOptions: { options: [{ title: "open", color: "#fff" }] },
  },
];
const ADDED_VALUES = { price: 7, due: "2030-01-02", state: "open" };

export const NOCODB: WholeApplication = {
  name: "NocoDB",
  // NocoDB's version of xlsx, which this test does not use, is not on npm.
  packages: () => cachedPackages("nocodb", ["nocodb@0.301.3"], { overrides: { xlsx: "0.18.5" } }),
  addon: "sqlite3/build/Release/node_sqlite3.node",
  file: "noco.db",
  varying: /\.(password|salt|token|token_version|migration_time|expires_at)$/,
  // Generated ids, the prefix of a base's tables, and a time.
  random: /(?<=['"])([a-z][\da-z]{14,15}|w[\da-z]{7})(?=['"])|nc_\w{4}__|"stall_check":\d+/g,
  async start(app) {
    app.write("server.cjs", SERVER);
    app.spawn("./server.cjs", {
      PORT: `${app.options.port}`,
      NC_DISABLE_TELE: "true",
      NC_DISABLE_ERR_REPORTS: "true",
    });
    await app.logged("NocoDB is ready");
    const { token } = await app.request<{ token: string }>("POST /api/v1/auth/user/signup", ADMIN);
    app.headers["xc-auth"] = token;
    const create = async (path: string, body: object) =>
      (await app.request<{ id: string }>(`POST /api/v2/meta/${path}`, body)).id;
    const base = await create("bases", { title: "shop" });
    const table = await create(`bases/${base}/tables`, {
      title: "item",
      columns: [
        { title: "Id", uidt: "ID" },
        { title: "name", uidt: "SingleLineText" },
      ],
    });
    const records = `/api/v2/tables/${table}/records`;
    return {
      add: (name) => app.request(`POST ${records}`, [{ name }]),
      async list() {
        const { list } = await app.request<{ list: { name: string }[] }>(
          `GET ${records}?limit=100`,
        );
        return list.map(({ name }) => name);
      },
      async finish() {
        for (const column of ADDED_COLUMNS) await create(`tables/${table}/columns`, column);
        await app.request(`PATCH ${records}`, [{ Id: 1, ...ADDED_VALUES }]);
        const { price, due, state } = await app.request<typeof ADDED_VALUES>(`GET ${records}/1`);
        deepStrictEqual({ price, due, state }, ADDED_VALUES);
      },
    };
  },
};
