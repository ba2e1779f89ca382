/** Tests how a live query reacts to the responses of scripted nodes. */

import { once } from "node:events";
import { Readable } from "node:stream";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { connect, type Database } from "../../src/client/index.ts";
import { performance, setTimeout } from "../../src/std/timers.ts";
import { RowChunkWriter, withTables } from "../../src/wire/result-codec.ts";
import { peekStatement } from "../../src/wire/statement-codec.ts";
import { headerOf } from "../support/data/header.ts";
import { type Body, FakeCluster, type FakeStream, until } from "./fake-cluster.ts";

vi.mock("../../src/std/timers.ts", { spy: true });

type Step = (id: number, stream: FakeStream) => void;

let cluster: FakeCluster;
let db: Database;
let clock: { mockRestore(): void } | undefined;

beforeEach(async () => {
  cluster = new FakeCluster();
  await cluster.start(1);
  db = connect(`balsa://${cluster.endpoints}?deadlineMs=60000&consistency=stale`);
});

afterEach(async () => {
  clock?.mockRestore();
  vi.mocked(setTimeout).mockClear();
  await db.close();
  await cluster.stop();
});

function respond(index: number, chunk: Uint8Array): Step {
  return (id, stream) =>
    stream.send(id, { kind: "query", chunk, done: true, node: 1, index, lagMs: 0 });
}

const changed = (index: number) => respond(index, new Uint8Array(0));

function row(index: number, value: bigint, tables = ["t"]): Step {
  const writer = new RowChunkWriter();
  writer.start(withTables(headerOf(["v"]), tables));
  writer.row([value]);
  return respond(index, writer.finish());
}

function failure(code: Parameters<FakeStream["fail"]>[1]): Step {
  return (id, stream) => stream.fail(id, code);
}

/** Stops the clock, and returns a step that advances it. */
function slowly(durationMs: number, step: Step): Step {
  const stopAt = (nowMs: number) => {
    clock = vi.spyOn(performance, "now").mockReturnValue(nowMs);
  };
  stopAt(performance.now());
  return (id, stream) => {
    stopAt(performance.now() + durationMs);
    step(id, stream);
  };
}

function consistenciesOf(requests: Body<"query">[]): string[] {
  return requests.filter(({ watch }) => watch === undefined).map(({ consistency }) => consistency);
}

/**
 * Responds to reads and to waits with the next step of their list. Returns a list that receives
 * those requests.
 */
function script(reads: Step[], waits: Step[], trivial = row(0, 1n)) {
  const requests: Body<"query">[] = [];
  cluster.node(0).script = ({ id, body }, stream) => {
    if (body.kind !== "query") return false;
    if (body.watch === undefined && peekStatement(body.statement) === "SELECT 1") {
      trivial(id, stream);
      return true;
    }
    requests.push(body);
    (body.watch === undefined ? reads : waits).shift()?.(id, stream);
    return true;
  };
  return requests;
}

/** Runs a watch against a script. Returns the first two values and all requests. */
async function run(reads: Step[], waits: Step[], trivial?: Step) {
  const requests = script(reads, waits, trivial);
  const values: unknown[] = [];
  for await (const { rows } of db.prepare("SELECT v FROM t").watch()) {
    if (values.push(rows[0]?.["v"]) === 2) break;
  }
  return { values, requests };
}

test("a watch waits from the index of its last read, and skips a result that has not changed", async () => {
  const { values, requests } = await run(
    [row(5, 1n), row(7, 1n), row(8, 2n)],
    [changed(6), changed(8)],
  );
  expect(values).toEqual([1, 2]);
  expect(requests.flatMap(({ watch }) => watch ?? []).slice(0, 2)).toEqual([
    { tables: ["t"], after: 5 },
    { tables: ["t"], after: 7 },
  ]);
});

test("a watch discards the result of a node that is behind, and repeats the read as a linearizable one", async () => {
  const { values, requests } = await run([row(5, 1n), row(4, 0n), row(6, 2n)], [changed(6)]);
  expect(values).toEqual([1, 2]);
  expect(consistenciesOf(requests)).toEqual(["stale", "stale", "linearizable"]);
});

test("a watch makes a linearizable read after its wait was interrupted, so that it notices an outage", async () => {
  const { values, requests } = await run([row(5, 1n), row(6, 2n)], [failure("UNAVAILABLE")]);
  expect(consistenciesOf(requests)).toEqual(["stale", "linearizable"]);
  expect(values).toEqual([1, 2]);
});

test("a stale watch ends with its query's error only if a linearizable read fails too", async () => {
  const missing = failure("SQLITE_ERROR");
  const { values, requests } = await run([row(5, 1n), missing, row(6, 2n)], [changed(6)]);
  expect(values).toEqual([1, 2]);
  expect(consistenciesOf(requests)).toEqual(["stale", "stale", "linearizable"]);
  const dropped = run([row(5, 1n), missing, missing], [changed(6)]);
  await expect(dropped).rejects.toMatchObject({ code: "SQLITE_ERROR" });
});

test("a watch leaves a follower that cannot catch up, even if the client cannot use the leader", async () => {
  const followers = new FakeCluster();
  await followers.start(2);
  followers.lead(null);
  const own = connect({ endpoints: followers.endpoints, discover: false, consistency: "session" });
  let cutOff: unknown = null;
  for (const node of followers.nodes) {
    node.script = ({ id, body }, stream) => {
      if (body.kind !== "query" || body.watch !== undefined) return true;
      cutOff ??= node;
      if (node !== cutOff) row(5, 1n)(id, stream);
      else if (body.maxWaitMs !== undefined)
        stream.fail(id, "UNAVAILABLE", { facts: { waitedFor: "data" } });
      return true;
    };
  }
  try {
    const { value } = await own.prepare("SELECT v FROM t").watch().next();
    expect(value.rows).toEqual([{ v: 1 }]);
  } finally {
    await own.close();
    followers.stop();
  }
});

test("an established watch survives timeouts, and ends when they last for a minute", async () => {
  const timeout = failure("DEADLINE_EXCEEDED");
  const { values } = await run([row(5, 1n), timeout, timeout, timeout, row(6, 2n)], [changed(6)]);
  expect(values).toEqual([1, 2]);
  const slow = slowly(21_000, timeout);
  const outage = run([row(5, 1n), slow, slow, slow, slow, slow, row(6, 2n)], [changed(6)]);
  await expect(outage).rejects.toMatchObject({ code: "DEADLINE_EXCEEDED" });
});

test.each([
  { query: "an expensive query", trivialMs: 0, pauseMs: 4 * 33 },
  { query: "a cheap query on a slow network", trivialMs: 25, pauseMs: 4 * (33 - 25) - 25 },
])("a watch pauses in proportion to the cost of $query", async ({ trivialMs, pauseMs }) => {
  const reads = [slowly(33, row(5, 1n)), slowly(33, row(6, 1n)), row(7, 2n)];
  await run(reads, [changed(6), changed(7)], slowly(trivialMs, row(7, 1n)));
  const delays = vi.mocked(setTimeout).mock.calls.map(([, delayMs]) => Math.round(delayMs));
  expect(delays).toContain(pauseMs);
});

test("a new watch ends with the node's error if the user has too many watches", async () => {
  const refused = run([row(5, 1n)], [failure("LIMIT_EXCEEDED")]);
  await expect(refused).rejects.toMatchObject({ code: "LIMIT_EXCEEDED" });
});

test("an established watch polls while newer watches have reached the limit", async () => {
  const reads = [row(5, 1n), row(6, 1n), row(7, 2n)];
  const { values } = await run(reads, [changed(6), failure("LIMIT_EXCEEDED")]);
  expect(values).toEqual([1, 2]);
});

test("a watch ends when its stream is destroyed with an error while it is waiting", async () => {
  script([row(5, 1n)], []);
  const stream = Readable.from(db.prepare("SELECT v FROM t").watch());
  await once(stream, "data");
  await until(() => cluster.node(0).of("query").length === 2);
  stream.on("error", () => {}).destroy(new Error("the destination closed"));
  await until(() => stream.closed && cluster.node(0).of("cancel").length === 1);
});

test("many watches that are woken at once leave room for the client's other calls", async () => {
  const own = connect({ endpoints: cluster.endpoints, limits: { pendingRequests: 4 } });
  const held: (() => void)[] = [];
  const hold =
    (step: Step): Step =>
    (id, stream) =>
      held.push(() => step(id, stream));
  const times = (count: number, step: Step) => Array.from({ length: count }, () => step);
  const reruns = [...times(2, hold(row(6, 2n))), ...times(9, row(6, 2n))];
  script([...times(10, row(5, 1n)), ...reruns], times(10, hold(changed(6))));
  try {
    const watches = Array.from({ length: 10 }, () => own.prepare("SELECT v FROM t").watch());
    await Promise.all(watches.map((watch) => watch.next()));
    const results = Promise.all(watches.map((watch) => watch.next()));
    await until(() => held.length === 10);
    for (const notify of held.splice(0)) notify();
    await until(() => held.length === 2);
    await own.prepare("SELECT v FROM t").all();
    expect(cluster.node(0).of("query")).toHaveLength(10 + 10 + 2 + 1);
    for (const finish of held) finish();
    expect((await results).map(({ value }) => value.index)).toEqual(watches.map(() => 6));
  } finally {
    await own.close();
  }
});

test("the stalled watches of one database leave room for those of another", async () => {
  const stop = new AbortController();
  const requests = script([], []);
  const watch = (name: string) =>
    db.database(name).with({ signal: stop.signal }).prepare("SELECT v FROM t").watch().next();
  const watches = Promise.allSettled([...Array(200).fill("stalled"), "other"].map(watch));
  await until(() => requests.some(({ database }) => database === "other"));
  expect(requests.filter(({ database }) => database === "stalled")).toHaveLength(64);
  stop.abort();
  await watches;
});
