/** Tests how a live query reacts to the responses of scripted nodes. */

import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { connect, type Database } from "../../src/client/index.ts";
import { performance, setTimeout } from "../../src/std/timers.ts";
import { RowChunkWriter, withTables } from "../../src/wire/result-codec.ts";
import { headerOf } from "../support/header.ts";
import { type Body, FakeCluster, type FakeStream } from "./fake-cluster.ts";

vi.mock("../../src/std/timers.ts", { spy: true });

type Step = (id: number, stream: FakeStream) => void;

let cluster: FakeCluster;
let db: Database;

beforeEach(async () => {
  cluster = new FakeCluster();
  await cluster.start(1);
  db = connect(`balsa://${cluster.endpoints}?deadlineMs=60000&consistency=stale`);
});

afterEach(async () => {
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

/** Responds to reads and to waits with the next step of their list. Returns the first two values and all requests. */
async function run(reads: Step[], waits: Step[]) {
  const requests: Body<"query">[] = [];
  cluster.node(0).script = ({ id, body }, stream) => {
    if (body.kind !== "query") return false;
    requests.push(body);
    (body.watch === undefined ? reads : waits).shift()?.(id, stream);
    return true;
  };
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
  expect(requests.flatMap(({ watch }) => watch ?? [])).toEqual([
    { tables: ["t"], after: 5 },
    { tables: ["t"], after: 7 },
  ]);
});

test("a watch discards the result of a node that is behind, and repeats the read at the required index", async () => {
  const { values, requests } = await run([row(5, 1n), row(4, 0n), row(6, 2n)], [changed(6)]);
  expect(values).toEqual([1, 2]);
  expect(requests.at(-1)).toMatchObject({ consistency: "session", atLeast: 6 });
});

test("a watch runs its query again after its wait was interrupted", async () => {
  const { values } = await run(
    [row(5, 1n), row(6, 2n)],
    [(id, stream) => stream.fail(id, "UNAVAILABLE")],
  );
  expect(values).toEqual([1, 2]);
});

test("a watch pauses after its query was slow twice in a row", async () => {
  let nowMs = performance.now();
  const clock = vi.spyOn(performance, "now").mockImplementation(() => nowMs);
  const slow =
    (step: Step): Step =>
    (id, stream) => {
      nowMs += 33;
      step(id, stream);
    };
  const reads = [slow(row(5, 1n)), slow(row(6, 1n)), row(7, 2n)];
  await run(reads, [changed(6), changed(7)]).finally(() => clock.mockRestore());
  const delays = vi.mocked(setTimeout).mock.calls.map(([, delayMs]) => Math.round(Number(delayMs)));
  expect(delays.filter((delayMs) => delayMs === 4 * 33)).toHaveLength(1);
});

test("a watch polls a node that runs the statement instead of waiting, as version 0.1.0 does", async () => {
  const { values } = await run([row(5, 1n, []), row(6, 2n, [])], [row(5, 9n, [])]);
  expect(values).toEqual([1, 2]);
});

test("a watch ends with the node's error if the user has too many watches", async () => {
  const refused = run([row(5, 1n)], [(id, stream) => stream.fail(id, "LIMIT_EXCEEDED")]);
  await expect(refused).rejects.toMatchObject({ code: "LIMIT_EXCEEDED" });
});
