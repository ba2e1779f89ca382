/**
 * Tests blobs on a cluster: arbitrary sizes, bounded memory, access from SQL, and killed leaders
 * and clients.
 */

import { spawn } from "node:child_process";
import { createHash, randomBytes } from "node:crypto";
import { once } from "node:events";
import { join } from "node:path";
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from "vitest";
import { BLOB_TABLES } from "../../../src/client/core/blob-tables.ts";
import type { Database, Transaction } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { peakOf } from "../../support/clusters/process-tree.ts";
import { isSoak } from "../../support/runner/cases.ts";
import { gate } from "../../support/runner/gate.ts";

const CLIENT = join(import.meta.dirname, "../../../dist/client/index.js");
const KIB = 1024;
const MIB = 1024 * KIB;
const CHUNK = 256 * KIB;

const sha256 = (bytes: Uint8Array) => createHash("sha256").update(bytes).digest("hex");

async function collect(stream: AsyncIterable<Uint8Array>): Promise<Buffer> {
  const pieces: Uint8Array[] = [];
  for await (const piece of stream) pieces.push(piece);
  return Buffer.concat(pieces);
}

let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({ directConnections: true });
  db = cluster.connect();
});
afterAll(() => cluster.stop());

// This comes first, because it reads the peak memory use of the nodes since they started.
describe("a large blob", () => {
  // Under `make soak`, the blob is twice as large as the memory that a process may use.
  const mebibytes = isSoak ? 500 : 24;
  const PEAK_MIB_MAX = 250;
  /**
   * Limits the client's live buffers, because the smaller blob would fit within the peak even if it
   * were buffered.
   */
  const BUFFERED_MIB_MAX = 12;

  it("a large blob is written and read in bounded memory, and is the same on all nodes", async () => {
    await db.databases.create("large");
    const script = `
      import { createHash } from "node:crypto";
      import { once } from "node:events";
      import { readFileSync } from "node:fs";
      import { connect } from ${JSON.stringify(CLIENT)};
      const db = connect({ endpoints: ${JSON.stringify(cluster.endpoints)}, database: "large", deadlineMs: 60000 });
      let buffered = 0;
      function measure() {
        // The second collection waits until the first has freed its buffers.
        gc();
        gc();
        buffered = Math.max(buffered, process.memoryUsage().arrayBuffers / ${MIB});
      }
      function* source() {
        for (let n = 0; n < ${mebibytes}; n += 1) yield Buffer.alloc(${MIB}, n);
        measure();
      }
      const { sha256 } = await db.blob.write("large", source());
      const hash = createHash("sha256");
      // Without backpressure, this stream would fetch the whole blob while the other one is read.
      const stalled = db.blob.createReadStream("large");
      await once(stalled, "readable");
      let read = 0;
      for await (const piece of db.blob.createReadStream("large")) {
        hash.update(piece);
        read += piece.length;
        if (read === ${mebibytes * MIB}) measure();
      }
      stalled.destroy();
      const peak = Number(/VmHWM:\\s+(\\d+)/.exec(readFileSync("/proc/self/status", "utf8"))[1]) / 1024;
      console.log(JSON.stringify({ isSame: hash.digest("hex") === sha256, peak, buffered }));
      await db.close();`;
    const child = spawn(process.execPath, ["--expose-gc", "--input-type=module", "-e", script], {
      stdio: ["ignore", "pipe", "inherit"],
    });
    const output = collect(child.stdout);
    expect((await once(child, "exit"))[0]).toBe(0);
    const { isSame, peak, buffered } = JSON.parse(String(await output)) as {
      isSame: boolean;
      peak: number;
      buffered: number;
    };
    expect(isSame).toBe(true);
    expect(buffered).toBeLessThan(BUFFERED_MIB_MAX);
    expect(peak).toBeLessThan(PEAK_MIB_MAX);
    const pids = cluster.nodes.flatMap(({ pid }) => (pid === null ? [] : [pid]));
    expect(peakOf(pids)).toBeLessThan(PEAK_MIB_MAX);
    await cluster.assertIdentical();
    await db.databases.drop("large");
  }, 240_000);
});

describe("a blob", () => {
  const count = async (from: string) => {
    const row = await db.prepare(`SELECT count(*) AS n FROM ${from}`).get();
    return Number(row?.["n"]);
  };
  /** Simulates the expiry of the retention period for replaced contents. */
  const letTimePass = () =>
    db.exec("UPDATE db_blob_content SET keep_until = 1 WHERE state <> 'stored'");

  it("reads find nothing and do not fail before the first blob is written", async () => {
    expect(await db.blob.stat("a")).toBeUndefined();
    expect(await db.blob.read("a")).toBeUndefined();
    expect(await db.blob.delete("a")).toBe(false);
    expect(await db.blob.sweep()).toBe(0);
    for await (const _ of db.blob.list()) expect.unreachable();
    await expect(collect(db.blob.createReadStream("a"))).rejects.toMatchObject({
      code: "NO_SUCH_BLOB",
    });
  });

  it("a foreign key may refer to db_blob before the first blob is written", async () => {
    await db.exec("CREATE TABLE early (id INTEGER PRIMARY KEY, picture REFERENCES db_blob(id))");
    await db.prepare("INSERT INTO early VALUES (1, NULL)").run();
    await db.exec(`DROP VIEW db_blob_value; DROP TABLE db_blob; DROP TABLE db_blob_chunk;
      DROP TABLE db_blob_content`);
    const undo = new Error("undo");
    const alone = db.transaction(async (tx) => {
      await tx.prepare("INSERT INTO early VALUES (2, NULL)").run();
      throw undo;
    });
    await expect(alone).rejects.toBe(undo);
    await db.exec("INSERT INTO early VALUES (2, NULL)");
    const refused = { code: "SQLITE_CONSTRAINT_FOREIGNKEY" };
    await expect(db.exec("INSERT INTO early VALUES (3, 1)")).rejects.toMatchObject(refused);
    await db.exec("DROP TABLE early");
  });

  describe.each(["database", "rows"] as const)("in a transaction that locks %s", (locking) => {
    const INSERT = "INSERT INTO doc (id) VALUES (1)";
    const fail = () => Promise.reject(new Error("undo"));
    const cases: [string, (tx: Transaction) => unknown, number[]][] = [
      ["is awaited", (tx) => tx.exec(INSERT), [1]],
      [
        "an update follows",
        (tx) => Promise.all([tx.exec(INSERT), tx.exec("UPDATE doc SET id = 2")]),
        [2],
      ],
      [
        "a failing nested transaction follows",
        (tx) => Promise.all([tx.exec(INSERT), tx.transaction(fail).catch(() => {})]),
        [1],
      ],
      [
        "is rolled back",
        (tx) => Promise.all(["SAVEPOINT s", INSERT, "ROLLBACK TO s"].map((sql) => tx.exec(sql))),
        [],
      ],
    ];

    it.each(cases)(
      "the first write that references db_blob keeps its place: %s",
      async (_, run, ids) => {
        await db.databases.create("first");
        onTestFinished(async () => void (await db.databases.drop("first")));
        const first = db.database("first");
        await first.exec(
          "CREATE TABLE doc (id INTEGER PRIMARY KEY, file REFERENCES db_blob); CREATE TABLE log (x)",
        );
        await first.transaction(
          async (tx) => {
            await tx.exec("INSERT INTO log VALUES (1)");
            await run(tx);
          },
          { locking },
        );
        expect(await first.prepare("SELECT id FROM doc").pluck().all()).toEqual(ids);
        expect(await first.prepare("SELECT x FROM log").pluck().all()).toEqual([1]);
      },
    );
  });

  it.each([0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 9 * CHUNK + 5])(
    "a blob of %i bytes is read back unchanged",
    async (size) => {
      const bytes = randomBytes(size);
      const written = await db.blob.write("sized", bytes, { type: "x/y" });
      expect(written).toMatchObject({ name: "sized", size, sha256: sha256(bytes) });
      expect(await db.blob.stat({ id: written.id })).toEqual({
        id: written.id,
        name: "sized",
        type: "x/y",
        size,
        sha256: sha256(bytes),
        writtenAt: expect.any(Date),
      });
      expect(bytes.equals((await db.blob.read("sized")) ?? Buffer.alloc(1))).toBe(true);
      for (const node of cluster.nodes) {
        const one = cluster
          .connectTo(node.id)
          .with({ consistency: "session", atLeast: written.index });
        expect(sha256(await collect(one.blob.createReadStream("sized")))).toBe(sha256(bytes));
      }
    },
  );

  it("a blob range includes both its start and end bytes", async () => {
    const bytes = randomBytes(3 * CHUNK);
    await db.blob.write("ranges", bytes);
    const ranges: [start: number, end: number | undefined][] = [
      [0, 0],
      [CHUNK - 1, CHUNK],
      [CHUNK, 2 * CHUNK - 1],
      [5, 3 * CHUNK - 2],
      [3 * CHUNK - 1, undefined],
      [3 * CHUNK, undefined],
      [1, 100 * CHUNK],
    ];
    for (const [start, end] of ranges) {
      const options = end === undefined ? { start } : { start, end };
      const read = await collect(db.blob.createReadStream("ranges", options));
      const expected = bytes.subarray(start, end === undefined ? undefined : end + 1);
      expect(read.equals(expected), `${start} to ${end}`).toBe(true);
    }
    await expect(db.blob.read("ranges", { maxBytes: 10 })).rejects.toMatchObject({
      code: "LIMIT_EXCEEDED",
      facts: { limit: "maxBytes", value: "10" },
    });
  });

  it("a new blob becomes visible only when it is complete, and open readers still see the old one", async () => {
    const old = randomBytes(20 * CHUNK);
    const { id } = await db.blob.write("seen", old);
    const half = gate();
    const fresh = randomBytes(10 * CHUNK);
    async function* source() {
      yield fresh.subarray(0, 8 * CHUNK);
      await half.opened;
      yield fresh.subarray(8 * CHUNK);
    }
    const writing = db.blob.write("seen", source());
    const reading = db.blob.createReadStream("seen")[Symbol.asyncIterator]();
    const begin = await reading.next();
    expect(await db.blob.stat("seen")).toMatchObject({ sha256: sha256(old) });
    half.open();
    expect((await writing).id).toBe(id);
    expect(await db.blob.stat("seen")).toMatchObject({ id, sha256: sha256(fresh) });
    await db.blob.sweep();
    const rest = await collect({ [Symbol.asyncIterator]: () => reading });
    expect(sha256(Buffer.concat([begin.value as Buffer, rest]))).toBe(sha256(old));
  });

  it("reading a blob fails if the blob is deleted before the read finishes", async () => {
    await db.blob.write("gone", randomBytes(40 * CHUNK));
    const stream = db.blob.createReadStream("gone", { start: 1 });
    const reading = stream[Symbol.asyncIterator]();
    await reading.next();
    await db.blob.write("gone", randomBytes(40 * CHUNK));
    await letTimePass();
    await db.blob.sweep();
    const rest = collect({ [Symbol.asyncIterator]: () => reading });
    await expect(rest).rejects.toMatchObject({ code: "NO_SUCH_BLOB", facts: { name: "gone" } });
  });

  it("a blob becomes visible together with the other rows of its transaction", async () => {
    await db.exec(
      "CREATE TABLE doc (id INTEGER PRIMARY KEY, blob NOT NULL REFERENCES db_blob(id))",
    );
    const staged = await db.blob.stage("report", Buffer.from("the report"));
    expect(await db.blob.stat("report")).toBeUndefined();
    const failure = new Error("no");
    const failing = db.transaction(async (tx) => {
      await staged.publish(tx);
      throw failure;
    });
    await expect(failing).rejects.toBe(failure);
    expect(await db.blob.stat("report")).toBeUndefined();
    const { id } = await db.transaction(async (tx) => {
      const inner = db.blob.write("other", Buffer.from("x"));
      await expect(inner).rejects.toMatchObject({ code: "NESTED_CALL" });
      const blob = await staged.publish(tx);
      await tx.prepare("INSERT INTO doc(blob) VALUES (?)").run(blob.id);
      return blob;
    });
    expect(String(await db.blob.read({ id }))).toBe("the report");
    await expect(staged.publish()).rejects.toMatchObject({ code: "NO_SUCH_BLOB" });
    await staged.discard();
    expect(String(await db.blob.read("report"))).toBe("the report");
    // The foreign key prevents the blob from being deleted.
    const refused = { code: "SQLITE_CONSTRAINT_FOREIGNKEY" };
    await expect(db.blob.delete("report")).rejects.toMatchObject(refused);
    const discarded = await db.blob.stage("discarded", Buffer.from("x"));
    await discarded.discard();
    await expect(discarded.publish()).rejects.toMatchObject({ code: "NO_SUCH_BLOB" });
  });

  it("an upload replaces the view of 0.4.0, and keeps a trigger on it", async () => {
    await db.databases.create("old-view");
    const old = db.database("old-view");
    await old.exec(`CREATE VIEW db_blob_value AS
      SELECT id, name, type, size, CASE WHEN size <= 6291456 THEN x'' END AS data FROM db_blob;
      ${BLOB_TABLES}
      CREATE TRIGGER own INSTEAD OF DELETE ON db_blob_value BEGIN DELETE FROM db_blob; END`);
    await old.blob.write("large", Buffer.alloc(6 * MIB + 1));
    const lengths = old.prepare("SELECT length(data) FROM db_blob_value").raw();
    expect(await lengths.all()).toEqual([[6 * MIB + 1]]);
    await old.exec("DELETE FROM db_blob_value");
    expect(await lengths.all()).toEqual([]);
  });

  it("the view of 0.4.0 never gives NULL for a large blob before an upload replaces it", async () => {
    await db.databases.create("kept-view");
    const old = db.database("kept-view");
    await old.blob.write("small", Buffer.alloc(1));
    await old.exec(`DROP VIEW db_blob_value; CREATE TABLE copy (n); CREATE VIEW db_blob_value AS
      SELECT id, name, type, size, CASE WHEN size <= 6291456 THEN zeroblob(size) END AS data FROM db_blob`);
    const copy = old.prepare("INSERT INTO copy SELECT length(data) FROM db_blob_value");
    for (let run = 0; run < 3; run += 1) await copy.run();
    // This client has already checked the view, so it leaves it alone.
    await old.blob.write("large", Buffer.alloc(6 * MIB + 1));
    await expect(copy.run()).rejects.toThrow("upload any blob");
    const lengthsIn = (from: string) =>
      old.prepare(`SELECT length(data) FROM ${from} ORDER BY id`).pluck().all();
    const lengths = [1, 6 * MIB + 1];
    expect(await lengthsIn("db_blob_value")).toEqual(lengths);
    expect(await lengthsIn("db_blob_value WHERE size <= 6291456")).toEqual([1]);
    const inTransaction = (readOnly: boolean) =>
      old.transaction(
        (tx) => tx.prepare("SELECT length(data) FROM db_blob_value ORDER BY id").pluck().all(),
        {
          readOnly,
        },
      );
    expect(await inTransaction(true)).toEqual(lengths);
    await expect(inTransaction(false)).rejects.toThrow("upload any blob");
    const withSchema =
      "WITH s AS (SELECT 1 FROM sqlite_schema LIMIT 1) SELECT * FROM db_blob_value, s";
    expect((await old.prepare(withSchema).all()).map(({ data }) => Object(data).length)).toEqual(
      lengths,
    );
    await expect(lengthsIn("main.db_blob_value")).rejects.toThrow("upload any blob");
    await old.exec(
      "CREATE VIEW own AS SELECT * FROM db_blob_value; INSERT INTO copy SELECT id FROM own",
    );
    for (const limit of ["6291456", "0x600000", "6_291_456"])
      expect(await old.prepare(`SELECT name FROM db_blob WHERE size > ${limit}`).all()).toEqual([
        { name: "large" },
      ]);
    await expect(old.exec("INSERT INTO copy SELECT data FROM own")).rejects.toThrow("any blob");
    const { message } = await lengthsIn("own").catch((error) => error);
    await old.exec(/DROP VIEW .*/s.exec(message)?.[0] ?? "no advice");
    expect(await lengthsIn("own")).toEqual(lengths);
    await copy.run();
  });

  it("a first upload inside a transaction is refused as a write", async () => {
    await db.databases.create("inside");
    const inside = db.database("inside");
    const transaction = inside.transaction(async (tx) => {
      await tx.exec("CREATE TABLE t (n)");
      await inside.blob.write("a", Buffer.alloc(1));
    });
    await expect(transaction).rejects.toThrow("would cause a deadlock");
  });

  it("SQL can read blobs as ordinary rows", async () => {
    const bytes = Buffer.concat([Buffer.from([0, 255, 0]), randomBytes(CHUNK + 10)]);
    await db.blob.write("sql/1", bytes, { type: "image/png" });
    await db.blob.write("sql/2", Buffer.alloc(0));
    await db.exec(`CREATE TABLE pet (name, picture REFERENCES db_blob(id) ON DELETE SET NULL);
      INSERT INTO pet SELECT 'Rex', id FROM db_blob WHERE name = 'sql/1'`);
    const joined = await db
      .prepare(
        "SELECT p.name, v.type, v.data FROM pet AS p JOIN db_blob_value AS v ON v.id = p.picture",
      )
      .get();
    expect(joined).toMatchObject({ name: "Rex", type: "image/png" });
    expect(bytes.equals(joined?.["data"] as Uint8Array)).toBe(true);
    const names: string[] = [];
    for await (const { name, size } of db.blob.list({ prefix: "sql/" }))
      names.push(`${name} ${size}`);
    expect(names).toEqual([`sql/1 ${bytes.length}`, "sql/2 0"]);
    await db.exec("UPDATE db_blob SET name = 'sql/3' WHERE name = 'sql/2'");
    expect((await db.blob.read("sql/3"))?.length).toBe(0);
    await db.exec("DELETE FROM db_blob WHERE name GLOB 'sql/*'");
    expect(await db.prepare("SELECT picture FROM pet").get()).toEqual({ picture: null });
    await letTimePass();
    await db.blob.sweep();
    const orphans = "db_blob_chunk WHERE content NOT IN (SELECT content FROM db_blob)";
    expect(await count(orphans)).toBe(0);
    expect(await count("db_blob_content WHERE state <> 'stored'")).toBe(0);
  });

  it("an abandoned upload is removed, and cannot be completed afterwards", async () => {
    const before = await count("db_blob_chunk");
    const held = gate();
    async function* source() {
      yield Buffer.alloc(CHUNK);
      await held.opened;
      yield Buffer.alloc(CHUNK);
    }
    const staged = await db.blob.stage("staged", Buffer.alloc(40 * CHUNK));
    const writing = db.blob.write("slow", source()).catch((error: unknown) => error);
    await cluster.until("a chunk of each", 10_000, async () =>
      (await count("db_blob_chunk")) === before + 41 ? true : null,
    );
    expect(await db.blob.sweep()).toBe(0);
    await letTimePass();
    expect(await db.blob.sweep()).toBe(2);
    expect(await count("db_blob_chunk")).toBe(before);
    held.open();
    expect(await writing).toMatchObject({ code: "NO_SUCH_BLOB", outcome: "not-applied" });
    await expect(staged.publish()).rejects.toMatchObject({ code: "NO_SUCH_BLOB" });
    expect(await count("db_blob_chunk")).toBe(before);
  });

  it("blob uploads and downloads continue when the leader is killed", async () => {
    const bytes = randomBytes(16 * MIB);
    let sent = 0;
    const patient = db.with({ deadlineMs: 60_000 });
    async function* source() {
      for (; sent < bytes.length; sent += MIB) {
        if (sent === 8 * MIB) {
          const killed = await cluster.killLeader();
          await cluster.leader();
          killed.start();
        }
        yield bytes.subarray(sent, sent + MIB);
      }
    }
    const written = await patient.blob.write("survivor", source());
    expect(written.sha256).toBe(sha256(bytes));
    expect(
      await count("db_blob_chunk AS k JOIN db_blob AS b USING (content) WHERE name = 'survivor'"),
    ).toBe(bytes.length / CHUNK);
    const hash = createHash("sha256");
    let read = 0;
    for await (const piece of patient.blob.createReadStream("survivor") as AsyncIterable<Buffer>) {
      hash.update(piece);
      read += piece.length;
      if (read === 2 * MIB) (await cluster.killLeader()).start();
    }
    expect(hash.digest("hex")).toBe(written.sha256);
    await cluster.ready();
    await cluster.assertIdentical();
  });

  it("the chunks of an upload are removed when its client is killed", async () => {
    const script = `
      import { connect } from ${JSON.stringify(CLIENT)};
      const db = connect({ endpoints: ${JSON.stringify(cluster.endpoints)} });
      function* source() { for (;;) yield Buffer.alloc(${MIB}, "x"); }
      db.blob.write("half", source());`;
    const before = await count("db_blob_chunk");
    const child = spawn(process.execPath, ["--input-type=module", "-e", script], {
      stdio: "ignore",
    });
    await cluster.until("some chunks", 20_000, async () => {
      return (await count("db_blob_chunk")) > before + 10 ? true : null;
    });
    child.kill("SIGKILL");
    await once(child, "exit");
    expect(await db.blob.stat("half")).toBeUndefined();
    expect(await db.blob.read("half")).toBeUndefined();
    await letTimePass();
    await db.blob.sweep();
    expect(await count("db_blob_chunk WHERE content NOT IN (SELECT content FROM db_blob)")).toBe(0);
    expect(await count("db_blob_content WHERE state <> 'stored'")).toBe(0);
  });
});

it("neither a refused upload nor an expired blob keeps a database full", async () => {
  await db.databases.create("small");
  await db.databases.setLimits("small", { maxBytes: 3 * MIB });
  const small = db.database("small");
  await expect(small.blob.write("large", Buffer.alloc(5 * MIB))).rejects.toMatchObject({
    code: "LIMIT_EXCEEDED",
  });
  expect(await small.sql`SELECT count(*) FROM db_blob_chunk`.pluck().get()).toBe(0);
  await small.blob.stage("abandoned", Buffer.alloc(2 * MIB));
  await small.exec("UPDATE db_blob_content SET keep_until = 0");
  expect(await small.blob.write("next", Buffer.alloc(2 * MIB))).toMatchObject({ size: 2 * MIB });
});
