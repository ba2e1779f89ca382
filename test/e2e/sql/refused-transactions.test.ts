/** Tests that refused and cancelled transactions never block the writer. */

import { on } from "node:events";
import type { ClientDuplexStream } from "@grpc/grpc-js";
import { afterAll, beforeAll, expect, test } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { DEFAULT_SESSION_LIMITS } from "../../../src/engine/writer/database/sessions.ts";
import { parseAddress } from "../../../src/rpc/addresses.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { type Loose, sqlClient } from "../../rpc/fake-node.ts";
import { closeEverything } from "../../rpc/loopback.ts";

let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({ directConnections: true });
  await cluster.ready();
  db = cluster.connect();
  await db.exec("CREATE TABLE t (k)");
});
afterAll(async () => {
  await closeEverything();
  await cluster.stop();
});

const insert = (k: string) => db.prepare("INSERT INTO t VALUES (?)").run(k);

/** Opens a raw stream to the leader, for requests that the client library never sends. */
async function openStream(): Promise<ClientDuplexStream<object, Loose>> {
  const { endpoint } = await cluster.leader();
  const stream: ClientDuplexStream<object, Loose> = sqlClient(parseAddress(endpoint)).Connect();
  return stream.on("error", () => {});
}

/** Sends requests and waits for the same number of responses. */
async function exchange(stream: ClientDuplexStream<object, Loose>, requests: readonly object[]) {
  const frames = on(stream, "data", { signal: AbortSignal.timeout(60_000) });
  stream.write({ requests });
  const answers: Loose[] = [];
  // Leaving the loop removes the listeners that `on` added to the stream.
  for await (const [{ responses }] of frames) {
    answers.push(...responses);
    if (answers.length >= requests.length) break;
  }
  return answers;
}

test("a client whose session has expired begins its transaction in a new session, and other clients can write", async () => {
  const idle = cluster.connect();
  await idle.prepare("INSERT INTO t VALUES ('before')").run();
  const stream = await openStream();
  // These sessions evict the older ones.
  const ids = Array.from({ length: 1_000 }, (_, at) => at + 1);
  for (let opened = 0; opened < DEFAULT_SESSION_LIMITS.sessions; opened += ids.length) {
    const requests = ids.map((id) => ({ id, open_session: {} }));
    const answers = await exchange(stream, requests);
    expect(answers.filter(({ failure }) => failure != null)).toEqual([]);
  }
  stream.end();
  await idle.transaction((tx) => tx.exec("INSERT INTO t VALUES ('within')"));
  await insert("after");
  const rows = await db.prepare("SELECT k FROM t").all();
  expect(rows.map(({ k }) => k)).toEqual(["before", "within", "after"]);
});

const EXPIRED = { session: 4_000_000_000, sequence: 1 };
const COMMIT = { transaction: 1, step: "STEP_KIND_COMMIT" };

test.each([
  ["is refused", [{ id: 1, begin: EXPIRED }]],
  [
    "is refused and cancelled",
    [
      { id: 1, begin: EXPIRED },
      { id: 1, cancel: {} },
    ],
  ],
  [
    "is refused and committed",
    [
      { id: 1, begin: EXPIRED },
      { id: 2, step: COMMIT },
    ],
  ],
  [
    "is cancelled immediately",
    [
      { id: 1, begin: {} },
      { id: 1, cancel: {} },
    ],
  ],
  [
    "is committed before it is open",
    [
      { id: 1, begin: {} },
      { id: 2, step: COMMIT },
    ],
  ],
])(
  "a transaction that %s does not block or crash the writer, even if its client disconnects",
  async (_, requests) => {
    for (const end of ["ends", "breaks off", "stays"]) {
      // Repeat this more often than a node would restart a crashing writer.
      for (let round = 0; round < 6; round += 1) {
        const stream = await openStream();
        stream.write({ requests });
        if (end === "ends") stream.end();
        if (end === "breaks off") setImmediate(() => stream.cancel());
        await insert(end);
        stream.cancel();
      }
    }
    expect(cluster.logTail(1_000)).not.toContain("replacing the writer process");
  },
);

test("a transaction aborted by a failed statement reports that statement's error and is not retried", async () => {
  await db.exec("CREATE TABLE u (k UNIQUE)");
  let runs = 0;
  const ended = db.transaction(
    async (tx) => {
      runs += 1;
      await tx.exec("INSERT INTO u VALUES (1)");
      await tx.exec("INSERT OR ROLLBACK INTO u VALUES (1)");
    },
    { locking: "rows", retries: 3 },
  );
  await expect(ended).rejects.toMatchObject({
    code: "SQLITE_CONSTRAINT_UNIQUE",
    message: "UNIQUE constraint failed: u.k",
  });
  expect(runs).toBe(1);
  const caught = db.transaction(async (tx) => {
    await tx.exec("INSERT INTO u VALUES (1)");
    await expect(tx.exec("INSERT OR ROLLBACK INTO u VALUES (1)")).rejects.toMatchObject({
      code: "SQLITE_CONSTRAINT_UNIQUE",
    });
  });
  await expect(caught).rejects.toMatchObject({ code: "TRANSACTION_ABORTED" });
  expect(await db.prepare("SELECT * FROM u").all()).toEqual([]);
  await insert("after");
});
