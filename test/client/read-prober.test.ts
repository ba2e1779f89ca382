/** Tests how a client confirms linearizable reads with scripted nodes, and when it falls back. */

import { afterEach, beforeEach, expect, test } from "vitest";
import { connect, type Database } from "../../src/client/index.ts";
import { nextTurn } from "../../src/std/timers.ts";
import type { Request } from "../../src/wire/generated/messages.ts";
import { RowChunkWriter } from "../../src/wire/result-codec.ts";
import { headerOf } from "../support/data/header.ts";
import { FakeCluster, type FakeNode, type FakeStream } from "./fake-cluster.ts";

let cluster: FakeCluster;
let leader: FakeNode;
let followers: FakeNode[];
let db: Database;
/** How the leader answers a read for which it skips its round. */
let answerProbed: (id: number, stream: FakeStream) => void;

/** Returns a response whose only row tells how the read was served. */
function chunkOf(how: string, done = true, isFirst = true) {
  const writer = new RowChunkWriter();
  writer.start(headerOf(isFirst ? ["how"] : []));
  writer.row([how]);
  return { kind: "query", chunk: writer.finish(), done, node: 1, index: 1, lagMs: 0 } as const;
}

function lead({ id, body }: Request, stream: FakeStream): boolean {
  if (body.kind !== "query") return false;
  const { term } = cluster;
  const quorum = {
    cluster: cluster.id,
    leader: stream.node.id,
    term,
    index: 0,
    voters: [1, 2, 3],
    outgoing: [],
  };
  if (body.quorumTerm === term) answerProbed(id, stream);
  else if (body.quorumTerm === undefined) stream.send(id, chunkOf("round"));
  else stream.send(id, { ...chunkOf("round"), quorum });
  return true;
}

beforeEach(async () => {
  cluster = new FakeCluster();
  await cluster.start(3);
  leader = cluster.node(0);
  followers = cluster.nodes.slice(1);
  for (const node of cluster.nodes) node.reportsTerms = true;
  leader.script = lead;
  answerProbed = (id, stream) => stream.send(id, chunkOf("probed"));
  db = connect({ endpoints: cluster.endpoints });
});

afterEach(async () => {
  await db.close({ deadlineMs: 0 });
  cluster.stop();
});

const select = (from = db) => from.prepare<{ how: string }>("SELECT how");
const read = async (from = db) => (await select(from).get())?.how;
/** Until a client knows the leader, its reads go to any node. */
const findLeader = () => db.exec("DELETE FROM t");
const untilProbed = () => expect.poll(read, { interval: 1 }).toBe("probed");
const probes = () => followers.map((node) => node.of("term").length);
const probedReads = () => leader.of("query").filter(({ quorumTerm = 0 }) => quorumTerm > 0).length;

/** Reads until the leader has skipped its round, and returns the result of that read. */
async function nextProbed<T>(run: () => Promise<T>): Promise<T> {
  for (const before = probedReads(); ; ) {
    const result = await run();
    if (probedReads() > before) return result;
  }
}

/** Makes a node report the term that follows the leader's. */
function moveOn(node: FakeNode): void {
  node.script = ({ id, body }, stream) => {
    if (body.kind !== "term") return false;
    stream.send(id, { kind: "term", cluster: cluster.id, node: node.id, term: cluster.term + 1 });
    return true;
  };
}

test("a batch of reads costs one probe, to one follower", async () => {
  const sum = () => probes().reduce((total, count) => total + count);
  await untilProbed();
  const batch = async () => {
    const before = sum();
    const results = await Promise.all(Array.from({ length: 20 }, () => read()));
    return { results: [...new Set(results)], probes: sum() - before };
  };
  await expect.poll(batch, { interval: 1 }).toEqual({ results: ["probed"], probes: 1 });
});

test("a deposed leader's rows are discarded, and the read is repeated with a round", async () => {
  await untilProbed();
  followers.forEach(moveOn);
  expect(await nextProbed(read)).toBe("round");
});

test("a deposed leader's error is discarded, and a confirmed one is reported", async () => {
  await untilProbed();
  answerProbed = (id, stream) => stream.fail(id, "SQLITE_ERROR", { message: "no such table" });
  const outcome = () => read().catch((error) => error.code);
  await expect.poll(outcome, { interval: 1 }).toBe("SQLITE_ERROR");
  followers.forEach(moveOn);
  expect(await nextProbed(outcome)).toBe("round");
});

test("the chunks of a stream wait for the confirmation, and keep their order", async () => {
  await untilProbed();
  answerProbed = (id, stream) => {
    for (const at of [1, 2, 3]) stream.send(id, chunkOf(`chunk ${at}`, at === 3, at === 1));
  };
  const iterate = async () => {
    const seen: string[] = [];
    for await (const { how } of select().iterate()) seen.push(how);
    return seen;
  };
  // The followers respond a few turns of the event loop after the leader.
  for (const node of followers) {
    node.script = (request, stream) => {
      void nextTurn()
        .then(nextTurn)
        .then(nextTurn)
        .then(() => cluster.serve(request, stream));
      return true;
    };
  }
  await expect.poll(iterate, { interval: 1 }).toEqual(["chunk 1", "chunk 2", "chunk 3"]);
  followers.forEach(moveOn);
  expect(await nextProbed(iterate)).toEqual(["round"]);
});

/** Starts a read that the leader runs until told otherwise, and makes a quick read fall back. */
async function outlastFallback<T>(run: () => Promise<T>) {
  for (;;) {
    for (const node of followers) node.script = () => false;
    answerProbed = (id, stream) => stream.send(id, chunkOf("probed"));
    await untilProbed();
    const unanswered: (() => void)[] = [];
    for (const node of followers)
      node.script = (request, stream) =>
        request.body.kind === "term" && unanswered.push(() => cluster.serve(request, stream)) > 0;
    const running: { id: number; stream: FakeStream }[] = [];
    answerProbed = (id, stream) => {
      if (running.push({ id, stream }) > 1) stream.send(id, chunkOf("probed"));
    };
    const result = run();
    expect(await read()).toBe("round");
    const startedAt = performance.now();
    await expect.poll(() => performance.now() - startedAt).toBeGreaterThan(300);
    // On a busy machine, the client may have fallen back already.
    if (running[0] !== undefined) return { ...running[0], result, unanswered };
  }
}

test("a late response to its probe confirms a slow read", async () => {
  const { id, stream, result, unanswered } = await outlastFallback(read);
  for (const answer of unanswered) answer();
  stream.send(id, chunkOf("slow"));
  expect(await result).toBe("slow");
});

test("a slow read whose probe was lost gets another, and its chunks keep their order", async () => {
  const { id, stream, result } = await outlastFallback(() => select().all());
  for (const node of followers) node.script = () => false;
  for (const at of [1, 2]) stream.send(id, chunkOf(`chunk ${at}`, at === 2, at === 1));
  expect(await result).toEqual([{ how: "chunk 1" }, { how: "chunk 2" }]);
});

test.each(["CANCELLED", "DEADLINE_EXCEEDED"] as const)("%s needs no confirmation", async (code) => {
  const { id, stream, result } = await outlastFallback(() => read().catch((error) => error.code));
  stream.fail(id, code);
  expect(await result).toBe(code);
});

const FAULTS = Object.entries({
  "is killed": (node: FakeNode) => node.kill(),
  "is frozen": (node: FakeNode) => Object.assign(node, { isFrozen: true }),
  "is in another term": moveOn,
});

test.each(FAULTS)("if one follower %s, the other confirms the reads", async (_, strike) => {
  await untilProbed();
  for (let at = 0; at < 5; at += 1) await read();
  const [first = 0, second = 0] = probes();
  strike(cluster.node(first >= second ? 1 : 2));
  await read();
  await untilProbed();
});

test.each(FAULTS)("if each follower %s, the leader's round serves the reads", async (_, strike) => {
  await untilProbed();
  followers.forEach(strike);
  const before = probedReads();
  for (let at = 0; at < 50; at += 1) expect(await read()).toBe("round");
  expect(probedReads() - before).toBeLessThan(10);
});

test.each(FAULTS)("a slow read is repeated if every follower %s", async (_, strike) => {
  const { id, stream, result } = await outlastFallback(read);
  followers.forEach(strike);
  stream.send(id, chunkOf("slow"));
  expect(await result).toBe("round");
});

test("a client resumes probing after a fallback, and in the leader's next term", async () => {
  await untilProbed();
  followers.forEach(moveOn);
  await nextProbed(read);
  for (const node of followers) node.script = () => false;
  await untilProbed();
  cluster.lead(leader);
  expect(await read()).toBe("round");
  await untilProbed();
});

test.each([
  ["a probe", true],
  ["a status", false],
])(
  "a client that only reads follows a transfer that %s reveals",
  { timeout: 30_000 },
  async (_, hasProbes) => {
    for (const node of followers) node.reportsTerms = hasProbes;
    await db.close();
    db = connect({ endpoints: cluster.endpoints, discover: false });
    await findLeader();
    if (hasProbes) await untilProbed();
    const next = cluster.node(1);
    cluster.lead(next);
    next.script = lead;
    leader.script = ({ id, body }, stream) => {
      if (body.kind === "query") stream.send(id, chunkOf("former"));
      return body.kind === "query";
    };
    await expect
      .poll(read, { timeout: hasProbes ? 4_000 : 20_000 })
      .toBe(hasProbes ? "probed" : "round");
  },
);

test("a client that reaches only the leader leaves the confirmation to it", async () => {
  const alone = connect({ endpoints: [leader.address], discover: false });
  for (let at = 0; at < 10; at += 1) expect(await read(alone)).toBe("round");
  await alone.close();
  expect(probedReads()).toBe(0);
});

test("session and stale reads need no probe", async () => {
  await untilProbed();
  const before = probedReads();
  await read(db.with({ consistency: "session" }));
  await read(db.with({ consistency: "stale" }));
  expect(probedReads()).toBe(before);
});

test("followers of an older release get no probes", async () => {
  for (const node of followers) node.reportsTerms = false;
  await findLeader();
  for (let at = 0; at < 10; at += 1) expect(await read()).toBe("round");
  expect(probes()).toEqual([0, 0]);
});

test.each([
  ["does not use the lease of an older release", false, [undefined]],
  ["uses the lease that a current release grants", true, [undefined, 7]],
])("a client %s", async (_, reportsTerms, leases) => {
  leader.reportsTerms = reportsTerms;
  await findLeader();
  leader.script = ({ id, body }, stream) => {
    if (body.kind === "query") stream.send(id, { ...chunkOf("round"), lease: 7 });
    return true;
  };
  for (let at = 0; at < 30; at += 1) await read();
  expect([...new Set(leader.of("query").map(({ lease }) => lease))]).toEqual(leases);
});
