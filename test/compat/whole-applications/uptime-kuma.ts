/**
 * Uptime Kuma, on Knex and its fork of `sqlite3`. Each write pushes a heartbeat, and saves a tag
 * and a status page.
 */

import { ok } from "node:assert";
import { cpSync, symlinkSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { ADMIN, type WholeApplication } from "./instance.ts";

const CALL_MS_MAX = 120_000;
const MONITOR = {
  type: "push",
  name: "push",
  pushToken: "token",
  interval: 3_600,
  accepted_statuscodes: [],
  notificationIDList: {},
};
const PAGE = {
  logo: "",
  theme: "auto",
  showTags: false,
  showPoweredBy: true,
  showCertificateExpiry: false,
};

export const UPTIME_KUMA: WholeApplication = {
  name: "Uptime Kuma",
  packages: ["uptime-kuma@2.0.0-dev.0"],
  addon: `@louislam/sqlite3/lib/binding/napi-v6-${process.platform}-${process.arch}/node_sqlite3.node`,
  file: "kuma.db",
  template: "uptime-kuma/db/kuma.db",
  varying: /^(user\.password|heartbeat\.duration)$/,
  random: /(?<=key='jwtSecret'.* value=).*/g,
  async start(app) {
    const { modules, dir, port } = app.options;
    // The server reads these from its working directory. The package has seven migrations in db/
    // that belong in old_migrations/.
    const source = join(modules, "uptime-kuma");
    for (const name of ["server", "dist"]) symlinkSync(join(source, name), join(dir, name));
    for (const name of ["db", "db/old_migrations"])
      cpSync(join(source, "db"), join(dir, name), { recursive: true });
    const env = {
      DATA_DIR: `${dir}/`,
      HOST: "127.0.0.1",
      PORT: `${port}`,
      UPTIME_KUMA_DB_TYPE: "sqlite",
    };
    app.spawn("uptime-kuma/server/server.js", env);
    await app.logged("Listening on");
    const socket = createRequire(modules)("socket.io-client")(app.url, {
      reconnection: false,
      transports: ["websocket"],
    });
    const call = async (event: string, ...args: unknown[]) => {
      const reply = await socket.timeout(CALL_MS_MAX).emitWithAck(event, ...args);
      ok(reply.ok, `${event} failed: ${reply.msg}`);
      return reply;
    };
    await call("setup", "admin", ADMIN.password);
    await call("login", { username: "admin", password: ADMIN.password });
    const { monitorID: id } = await call("add", MONITOR);
    return {
      async add(name) {
        await app.request(`GET /api/push/token?msg=${name}&ping=7`);
        await call("addTag", { name, color: "red" });
        await call("addStatusPage", name, name);
        const page = { ...PAGE, slug: name, title: name, domainNameList: [`${name}.example.com`] };
        await call("saveStatusPage", name, page, "", [{ name, monitorList: [{ id }] }]);
      },
      list: async () => (await call("getTags")).tags.map(({ name }: { name: string }) => name),
      async finish([first]) {
        // This runs VACUUM in the background, and only logs its error.
        await call("shrinkDatabase");
        await call("deleteStatusPage", first);
        ok(!app.log.includes("VACUUM"), "VACUUM failed");
      },
    };
  },
};
