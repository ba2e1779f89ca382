/** Tests that a node under too many concurrent writes rejects the excess and keeps working. */

import { connect } from "node:http2";
import { Client, credentials, Metadata } from "@grpc/grpc-js";
import { afterAll, beforeAll, describe, expect, it } from "vitest";
import { TestCluster } from "../../../src/testing/cluster.ts";
import type { Request } from "../../../src/wire/generated/messages.ts";
import { decodeServerFrame, encodeClientFrame } from "../../../src/wire/sql-codec.ts";
import { encodeBatch, encodeStatement } from "../../../src/wire/statement-codec.ts";
import { writeOnce } from "../../support/clusters/write-once.ts";

const PENDING_MAX = 16;
const CALLERS = 400;
const INSERT = "INSERT INTO t(n) VALUES (?)";

const same = (bytes: Buffer): Buffer => bytes;

/**
 * Sends many concurrent writes on one stream, and retries rejected ones until `enough` have
 * succeeded.
 */
function flood(endpoint: string, writes: number, enough: number, noForward = true) {
  const client = new Client(endpoint, credentials.createInsecure(), {
    "grpc.use_local_subchannel_pool": 1,
  });
  const path = "/balsa.v1.Sql/Connect";
  const stream = client.makeBidiStreamRequest(path, same, same, new Metadata(), {});
  const codes = new Set<string>();
  let nextId = 1;
  let served = 0;
  let refused = 0;
  const send = (count: number): void => {
    const batch = encodeBatch([{ sql: INSERT, args: [0] }]);
    const numbers = {
      session: 0,
      sequence: 0,
      acknowledgedThrough: 0,
      user: "",
      timeoutMs: 100_000,
    };
    const requests = Array.from({ length: count }, (_, at): Request => {
      return { id: nextId + at, body: { kind: "execute", batch, ...numbers, noForward } };
    });
    nextId += count;
    stream.write(encodeClientFrame(requests));
  };
  return new Promise<{ served: number; refused: number; codes: Set<string> }>((resolve, reject) => {
    stream.on("error", reject);
    stream.on("data", (frame: Buffer) => {
      let again = 0;
      for (const { body } of decodeServerFrame(frame)) {
        if (body.kind === "execute") served += 1;
        else if (body.kind === "failure") {
          codes.add(`${body.failure.code} ${body.failure.outcome}`);
          again += 1;
        }
      }
      refused += again;
      if (served < enough) {
        if (again > 0) send(again);
      } else if (served + refused === nextId - 1) {
        stream.removeListener("error", reject).on("error", () => {});
        stream.cancel();
        client.close();
        resolve({ served, refused, codes });
      }
    });
    send(writes);
  });
}

/** This query returns 1 MiB. */
const WIDE = `WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1024)
  SELECT i, hex(zeroblob(512)) FROM n`;

/**
 * Sends reads and writes but never reads the responses. Uses raw HTTP/2, because the gRPC library
 * would read ahead. Resolves when the connection is full.
 */
async function stopReading(endpoint: string, requests: number): Promise<() => void> {
  const session = connect(`http://${endpoint}`);
  session.on("error", () => {});
  const headers = { "content-type": "application/grpc", te: "trailers" };
  const path = "/balsa.v1.Sql/Connect";
  const stream = session.request({ ":method": "POST", ":path": path, ...headers });
  stream.on("error", () => {});
  const batch = encodeBatch([{ sql: INSERT, args: [0] }]);
  const numbers = { session: 0, sequence: 0, acknowledgedThrough: 0, user: "", timeoutMs: 100_000 };
  const write = { kind: "execute" as const, batch, ...numbers, noForward: false };
  const bounds = { atLeast: 0, maxStalenessMs: 0, timeoutMs: 100_000, window: 0 };
  const statement = encodeStatement({ sql: WIDE, args: [] });
  const read = { kind: "query" as const, statement, consistency: "stale" as const, ...bounds };
  const frame = encodeClientFrame(
    Array.from({ length: 2 * requests }, (_, at): Request => {
      return { id: at + 1, body: at < requests ? write : read };
    }),
  );
  const head = Buffer.alloc(5);
  head.writeUInt32BE(frame.length, 1);
  stream.write(Buffer.concat([head, frame]));
  // The HTTP/2 window is 64 KiB, and the stream's buffer absorbs part of it.
  await new Promise<void>((resolve) => {
    const look = () => {
      if (stream.readableLength < stream.readableHighWaterMark) return void setTimeout(look, 10);
      resolve();
    };
    stream.once("readable", look);
  });
  return () => session.destroy();
}

describe("too many concurrent writes", () => {
  let cluster: TestCluster;

  beforeAll(async () => {
    cluster = await TestCluster.start({ args: ["--max-pending-writes", String(PENDING_MAX)] });
    await cluster.ready();
    await cluster.connect().exec("CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER)");
  });

  afterAll(() => cluster.stop());

  const terms = async () => (await cluster.status()).nodes.map(({ status }) => status?.term);

  it("a leader rejects a flood of streamed writes and keeps serving another client", async () => {
    const before = await terms();
    const { endpoint } = await cluster.leader();
    const db = cluster.connect({ deadlineMs: 100_000 });
    await db.exec("DELETE FROM t");
    const floods = Promise.all([1, 2, 3].map(() => flood(endpoint, 5_000, 500)));
    const beside = db.prepare("INSERT INTO t(n) VALUES (1)");
    let own = 0;
    let over = false;
    const ended = floods.finally(() => {
      over = true;
    });
    do {
      await beside.run();
      own += 1;
    } while (!over);
    const done = await ended;
    for (const { refused, codes } of done) {
      expect(refused).toBeGreaterThan(0);
      expect([...codes]).toEqual(["OVERLOADED not-applied"]);
    }
    const applied = done.reduce((sum, { served }) => sum + served, own);
    expect(await db.prepare("SELECT count(*) AS n FROM t").get()).toEqual({ n: applied });
    expect(await terms()).toEqual(before);
  });

  it("a follower flooded with writes forwards as many as it can and rejects the rest", async () => {
    const before = await terms();
    const leader = await cluster.leader();
    const follower = cluster.nodes.find(({ id }) => id !== leader.id) ?? leader;
    const db = cluster.connect({ deadlineMs: 100_000 });
    await db.exec("DELETE FROM t");
    const floods = [1, 2, 3].map(() => flood(follower.endpoint, 5_000, 300, false));
    const done = await Promise.all(floods);
    for (const { refused, codes } of done) {
      expect(refused).toBeGreaterThan(0);
      expect([...codes]).toEqual(["OVERLOADED not-applied"]);
    }
    const applied = done.reduce((sum, { served }) => sum + served, 0);
    expect(await db.prepare("SELECT count(*) AS n FROM t").get()).toEqual({ n: applied });
    // Once the flood is over, both nodes accept writes immediately.
    const alone = new Client(follower.endpoint, credentials.createInsecure());
    for (let turn = 0; turn < 20; turn += 1) {
      expect(await writeOnce(alone, "INSERT INTO t(n) VALUES (0)", false)).toBe("applied");
    }
    alone.close();
    expect(await terms()).toEqual(before);
  });

  it("clients that never read their responses do not block other clients' reads and writes", async () => {
    const before = await terms();
    const stopped = await Promise.all(
      cluster.nodes.map(({ endpoint }) => stopReading(endpoint, 2_000)),
    );
    const db = cluster.connect({ deadlineMs: 100_000 });
    await db.exec("DELETE FROM t");
    const insert = db.prepare(INSERT);
    for (const { id } of cluster.nodes) {
      const here = cluster.connectTo(id).prepare("SELECT count(*) AS n FROM t");
      const wide = cluster.connectTo(id).prepare(WIDE);
      const turns = Array.from({ length: 20 }, (_, n) => n);
      await Promise.all(turns.map((n) => insert.run(n)));
      await Promise.all(turns.map(() => here.get()));
      expect(await wide.all()).toHaveLength(1024);
    }
    expect(await db.prepare("SELECT count(*) AS n FROM t WHERE n > 0").get()).toEqual({ n: 57 });
    for (const close of stopped) close();
    expect(await terms()).toEqual(before);
  });

  it("the client library retries refused writes until all are applied", async () => {
    const before = await terms();
    const db = cluster.connect({ deadlineMs: 100_000 });
    await db.exec("DELETE FROM t");
    const insert = db.prepare(INSERT);
    await Promise.all(Array.from({ length: CALLERS }, (_, n) => insert.run(n)));
    expect(await db.prepare("SELECT count(*) AS n FROM t").get()).toEqual({ n: CALLERS });
    expect(await terms()).toEqual(before);
  });
});
