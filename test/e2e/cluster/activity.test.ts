/** Tests `balsa activity` and `balsa cancel` on real nodes with access control. */

import { readFileSync } from "node:fs";
import { request } from "node:https";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { afterAll, beforeAll, expect, test } from "vitest";
import { runProgram } from "../../../src/cli/program.ts";
import { type Activity, ClusterAdmin, type Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { tlsFlags } from "../../../src/tls/certificate-files.ts";
import { gate } from "../../support/runner/gate.ts";

const ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT";
/** Long timeouts prevent reconnects, which would change the client's address and request ids. */
const PATIENT = { deadlineMs: 60_000, silenceMs: 60_000, connectTimeoutMs: 60_000 };
const HELD = { idleMs: 60_000, totalMs: 60_000 };
const CANCELLED = {
  code: "CANCELLED",
  outcome: "not-applied",
  message: expect.stringContaining("with balsa cancel"),
};

let cluster: TestCluster;
let db: Database;
let flags: string[];
let ca: string;
const tokens = { ana: "", eva: "" };

beforeAll(async () => {
  cluster = await TestCluster.start({ tls: true, directConnections: true });
  await cluster.ready();
  const certificates = join(cluster.dir, "certs");
  ca = join(certificates, "ca.pem");
  flags = ["--endpoints", cluster.endpoints.join(","), ...tlsFlags(certificates, "client-admin")];
  flags.push("--deadline-ms", "30000");
  for (const user of ["ana", "eva"] as const) {
    await cluster.admin.addUser(user, "write");
    tokens[user] = await cluster.admin.addToken(user);
  }
  db = cluster.connect({ ...PATIENT, tls: { ca }, token: tokens.ana });
  await db.exec("CREATE TABLE t (a)");
  await cluster.caughtUp();
});

afterAll(() => cluster?.stop());

/** Runs a command in this process, because a transaction may be idle for only 30 seconds. */
async function balsa(...argv: string[]) {
  const out: string[] = [];
  const err: string[] = [];
  const code = await runProgram(argv, {
    out: (part) => out.push(part),
    err: (part) => err.push(part),
  });
  return { code, out: out.join(""), err: err.join("") };
}

function listed(matches: (request: Activity) => boolean): Promise<Activity> {
  return cluster.until("the request was not listed", 60_000, async () => {
    return (await cluster.admin.activity()).requests.find(matches) ?? null;
  });
}

/**
 * Cancels a matching request. Retries if the request was resent in the meantime, for example after
 * a leader change.
 */
function cancel(matches: (request: Activity) => boolean): Promise<Activity> {
  return cluster.until("the request was not cancelled", 60_000, async () => {
    const request = await listed(matches);
    return cluster.admin.cancel(request.id).then(
      () => request,
      () => null,
    );
  });
}

async function follower() {
  const { id } = await cluster.leader();
  return cluster.node((id % 3) + 1);
}

const errorOf = (call: Promise<unknown>) => call.then(String, (error: unknown) => error);
const takeRows = () => db.prepare("DELETE FROM t RETURNING a").all();

test("a transaction that blocks writes is listed, and can be cancelled without failing those writes", async () => {
  const resume = gate();
  let runs = 0;
  const options = { ...HELD, locking: "database", retries: 3 } as const;
  const held = errorOf(
    db.transaction(async (tx) => {
      runs += 1;
      await tx.prepare("INSERT INTO t VALUES ('secret' || ?)").run("secret");
      await resume.opened;
    }, options),
  );
  await listed(({ state }) => state === "idle");
  const other = cluster.connect(PATIENT).prepare("INSERT INTO t VALUES ('other')").run();
  const { id, client } = await listed(({ blocks }) => blocks === 1);

  const { code, out } = await balsa("activity", ...flags);
  expect(code).toBe(0);
  const row = `${id} +transaction +idle +[\\d.]+ s +ana +${client} +1 write +main +INSERT INTO t VALUES`;
  expect(out).toMatch(new RegExp(row));
  const json = (await balsa("activity", "--json", ...flags)).out;
  expect(JSON.parse(json)).toMatchObject([{ id, user: "ana" }, { blockedBy: id }]);
  expect(out + json).not.toContain("secret");

  expect(await balsa("cancel", id, ...flags)).toMatchObject({ code: 0 });
  resume.open();
  expect(await held).toMatchObject(CANCELLED);
  await other;
  expect([runs, await takeRows()]).toEqual([1, [{ a: "other" }]]);
  const again = await balsa("cancel", id, ...flags);
  expect(again).toMatchObject({ code: 1, err: expect.stringContaining("no request has this id") });
  expect(cluster.logTail(200)).toMatch(new RegExp(`${id}.*ana.*cancelled a request`));
});

test("reads and forwarded writes on a follower are listed with their user", async () => {
  const { id: node, endpoint } = await follower();
  const security = { tls: { ca }, token: tokens.ana };
  const near = cluster.connect({ ...PATIENT, ...security, endpoints: [endpoint], discover: false });
  const reading = errorOf(near.prepare(`${ENDLESS} max(i) FROM n`).all());
  const read = await cancel(({ kind, state }) => kind === "read" && state === "running");
  expect(read).toMatchObject({ node, user: "ana" });

  expect(await reading).toMatchObject(CANCELLED);

  const insert = near.prepare("INSERT INTO t VALUES (?)");
  const endless = near.prepare(`INSERT INTO t ${ENDLESS} max(i) FROM n`);
  const results = [insert.run(1), endless.run(), insert.run(2)].map(errorOf);
  const write = await cancel(
    ({ sql, state }) => /RECURSIVE/.test(sql ?? "") && state === "running",
  );
  expect(write).toMatchObject({
    kind: "write",
    user: "ana",
    client: expect.stringMatching(/^127/),
  });

  expect((await Promise.all(results))[1]).toMatchObject(CANCELLED);
  expect(await takeRows()).toEqual([{ a: 1 }, { a: 2 }]);
  await cluster.assertIdentical();
});

test.each([`${ENDLESS} max(i) FROM n`, `INSERT INTO t ${ENDLESS} max(i) FROM n`])(
  "a libSQL client's statement is listed with that client's address: %s",
  async (sql) => {
    const headers = { authorization: `Bearer ${tokens.eva}` };
    const url = `https://${(await follower()).endpoint}/v1/execute`;
    const call = request(url, { method: "POST", headers, ca: readFileSync(ca), agent: false });
    const answer = new Promise((resolve) => call.on("response", (body) => resolve(text(body))));
    const port = new Promise((resolve) => call.on("finish", () => resolve(call.socket?.localPort)));
    call.end(JSON.stringify({ stmt: { sql } }));
    const found = await cancel((one) => one.user === "eva" && /RECURSIVE/.test(one.sql ?? ""));
    expect(found.client).toBe(`127.0.0.1:${await port}`);

    expect(await answer).toContain("CANCELLED");
  },
);

test("a user can see and cancel only their own requests", async () => {
  const resume = gate();
  const held = errorOf(
    db.transaction(
      async (tx) => {
        await tx.prepare("SELECT a FROM t").all();
        await resume.opened;
        await tx.prepare("SELECT a FROM t").all();
      },
      { ...HELD, readOnly: true },
    ),
  );
  const { id } = await listed(({ kind, sql }) => kind === "readTransaction" && sql !== undefined);
  const adminOf = (token: string) =>
    new ClusterAdmin({ endpoints: cluster.endpoints, tls: { ca }, token });
  const [ana, eva] = [adminOf(tokens.ana), adminOf(tokens.eva)];
  const hidden = (await eva.activity()).requests.find((one) => one.id === id);
  expect(hidden?.hidden).toBe(true);
  expect([hidden?.user, hidden?.client, hidden?.sql]).toEqual([undefined, undefined, undefined]);
  await expect(eva.cancel(id)).rejects.toMatchObject({ code: "PERMISSION_DENIED" });
  const own = { id, user: "ana", sql: "SELECT a FROM t" };
  expect((await ana.activity()).requests).toContainEqual(expect.objectContaining(own));
  await ana.cancel(id);
  resume.open();
  expect(await held).toMatchObject(CANCELLED);
  ana.close();
  eva.close();
});

test("a cancelled transaction that locks rows is not retried", async () => {
  let runs = 0;
  const transaction = db.transaction(
    async (tx) => {
      runs += 1;
      await tx.exec("INSERT INTO t VALUES (1)");
      await tx.exec(`INSERT INTO t ${ENDLESS} max(i) FROM n`);
    },
    { locking: "rows", retries: 3 },
  );
  const ended = errorOf(transaction);
  await cancel(({ sql }) => /RECURSIVE/.test(sql ?? ""));
  expect(await ended).toMatchObject(CANCELLED);
  expect([runs, await takeRows()]).toEqual([1, []]);
});

test("balsa activity fails if a node does not respond, and names that node", async () => {
  const node = await follower();
  await node.stop();
  const { code, err } = await balsa("activity", ...flags);
  expect([code, err]).toEqual([1, expect.stringContaining(`the requests on node ${node.id}`)]);
});
