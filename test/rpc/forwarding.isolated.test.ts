/** Tests write forwarding, including deadlines, limits and leader disconnects. */

import { createServer, type Server } from "node:net";
import { afterEach, describe, expect, onTestFinished, test, vi } from "vitest";
import type { Failure } from "../../src/model/errors.ts";
import { DEFAULT_LIMITS } from "../../src/model/limits.ts";
import type { ExecuteSink } from "../../src/ports/node-service.ts";
import { formatAddress } from "../../src/rpc/addresses.ts";
import type { ServerOptions } from "../../src/rpc/server.ts";
import { Forwarder } from "../../src/rpc/sql/forwarder.ts";
import { fromGrpc } from "../../src/wire/status.ts";
import {
  ask,
  batchOf,
  decode,
  EMPTY_RESULT,
  FakeNode,
  failure,
  type Loose,
  refusal,
  serve,
  sqlClient,
} from "./fake-node.ts";
import { bindListener, closeEverything, closeLater, eventually, SILENT } from "./loopback.ts";

afterEach(closeEverything);

const BATCH = { statements: [{ sql: "INSERT INTO t VALUES (1)" }] };

/** Starts a leader, its follower, and a client connected to the follower. */
async function pair(options: Partial<ServerOptions> = {}) {
  const leader = new FakeNode();
  const follower = new FakeNode();
  const leading = await serve(leader);
  const following = await serve(follower, options);
  leader.become({ address: formatAddress(leading.address) });
  follower.become({ address: formatAddress(following.address) });
  follower.follow(formatAddress(leading.address));
  return { leader, follower, leading, following, client: sqlClient(following.address) };
}

function execute(client: Loose, request: object): Promise<Loose> {
  return ask((answer) => client.Execute({ batch: BATCH, ...request }, answer));
}

async function failed(answer: Promise<unknown>): Promise<Failure> {
  return fromGrpc(await refusal(answer), "unknown");
}

test("a follower closes one token's idle connection when it opens a connection for another", async () => {
  const leader = formatAddress((await serve(new FakeNode())).address);
  const info = vi.fn();
  const forwarder = new Forwarder({ limits: DEFAULT_LIMITS, logger: { ...SILENT, info } });
  const numbers = { session: 0, sequence: 0, acknowledgedThrough: 0, timeoutMs: 0 };
  const write = { ...numbers, action: { kind: "resolveTransaction" }, user: "" } as const;
  const forward = (delegation: string) =>
    new Promise((done, failed) =>
      forwarder.forward(leader, { ...write, delegation }, 30_000, { done, failed }),
    );
  await forward("a");
  await forward("b");
  expect(info).not.toHaveBeenCalled();
  const later = vi.spyOn(performance, "now").mockReturnValue(performance.now() + 11_000);
  onTestFinished(() => forwarder.close());
  const third = forward("c");
  later.mockRestore();
  await third;
  expect(info).toHaveBeenCalledTimes(2);
});

describe("a write sent to a follower", () => {
  test("a follower forwards a write with its session and remaining deadline", async () => {
    const { leader, follower, client } = await pair();
    const numbers = { session: 3, sequence: 8, acknowledged_through: 7 };
    const response = await execute(client, { ...numbers, timeout_ms: 9_000 });
    expect(response.index).toBe(1);
    expect(response.result.results[0]).toMatchObject({ last_insert_rowid: 7 });
    const [seen] = leader.executes;
    expect(seen).toMatchObject({ session: 3, sequence: 8, acknowledgedThrough: 7, user: "" });
    expect(seen?.action).toMatchObject({ kind: "batch", isCall: false });
    expect(decode("Batch", batchOf(seen))).toEqual(BATCH);
    expect(seen?.timeoutMs).toBeGreaterThan(5_000);
    expect(seen?.timeoutMs).toBeLessThanOrEqual(9_000);
    expect(follower.executes).toHaveLength(0);
  });

  test("a follower forwards the options of a write", async () => {
    const { leader, client } = await pair();
    await execute(client, { write_options: { foreign_keys: true } });
    expect(leader.executes[0]?.writeOptions).toEqual({ foreignKeys: true, outsideUtc: true });
  });

  test("a write that turns foreign keys off outside a transaction is refused", async () => {
    const { leader, client } = await pair();
    const answer = execute(client, { write_options: { foreign_keys: false } });
    expect(await failed(answer)).toMatchObject({
      code: "INVALID_ARGUMENT",
      outcome: "not-applied",
    });
    expect(leader.executes).toHaveLength(0);
  });

  test("a forwarded write without a deadline uses the default timeout", async () => {
    const { leader, client } = await pair({ writeTimeoutMs: 7_000 });
    await execute(client, {});
    expect(leader.executes[0]?.timeoutMs).toBe(7_000);
  });

  test("a deposed leader forwards a write with its remaining deadline", async () => {
    const { leader, leading, follower, client } = await pair({ writeTimeoutMs: 7_000 });
    follower.become({ role: "leader", leaderAddress: undefined });
    for (const request of [{ timeout_ms: 9_000 }, {}]) {
      expect((await execute(client, request)).index).toBeGreaterThan(0);
    }
    expect(follower.executes).toHaveLength(2);
    const [named, bare] = leader.executes.map(({ timeoutMs }) => timeoutMs);
    expect(named).toBeGreaterThan(5_000);
    expect(named).toBeLessThanOrEqual(9_000);
    expect(bare).toBeGreaterThan(5_000);
    expect(bare).toBeLessThanOrEqual(7_000);
    expect(leading.connections()).toBe(1);
  });

  test("a follower forwards OpenSession requests and streamed writes", async () => {
    const { leader, client } = await pair();
    const opened = await ask((answer) => client.OpenSession({}, answer));
    expect(opened).toEqual({ session: 77, index: 5 });
    const stream = client.Connect();
    const responses: Loose[] = [];
    stream.on("data", (frame) => responses.push(...frame.responses));
    stream.on("error", () => {});
    const execute = { batch: BATCH };
    stream.write({
      requests: [
        { id: 4, execute },
        { id: 5, open_session: {} },
      ],
    });
    await eventually(() => expect(responses).toHaveLength(2));
    const byId = new Map(responses.map((response) => [response.id, response]));
    expect(byId.get(4).execute.index).toBeGreaterThan(0);
    expect(byId.get(5).open_session.session).toBe(77);
    expect(leader.executes).toHaveLength(3);
  });

  test("a write with no_forward is refused with the leader's address", async () => {
    const { leader, leading, client } = await pair();
    const refused = await failed(execute(client, { no_forward: true }));
    expect(refused.code).toBe("NOT_LEADER");
    expect(refused.facts).toEqual({ leader: formatAddress(leading.address) });
    expect(leader.executes).toEqual([]);
  });

  test("forwarded writes share one connection, and each gets its own response", async () => {
    const { leader, leading, client } = await pair();
    leader.onExecute = (call, sink) => sink.done(EMPTY_RESULT, call.sequence * 10);
    const writes = Array.from({ length: 200 }, (_, at) => {
      return execute(client, { session: 1, sequence: at + 1 });
    });
    const indexes = (await Promise.all(writes)).map(({ index }) => index);
    expect(indexes).toEqual(Array.from({ length: 200 }, (_, at) => (at + 1) * 10));
    expect(leading.connections()).toBe(1);
  });

  test("an error that the leader returns for a forwarded write reaches the client unchanged", async () => {
    const { leader, client } = await pair();
    const whole: Failure = {
      ...failure("SQLITE_CONSTRAINT_CHECK", "CHECK constraint failed: x > 0"),
      statementIndex: 2,
      facts: { a: "b" },
    };
    leader.onExecute = (_call, sink) => sink.failed(whole);
    expect(await failed(execute(client, {}))).toEqual(whole);
  });

  test("a write is forwarded only once, even if two followers consider each other the leader", async () => {
    const { leader: other, follower, following, client } = await pair();
    other.follow(formatAddress(following.address));
    const refused = await failed(execute(client, {}));
    expect(refused.code).toBe("NOT_LEADER");
    expect(refused.outcome).toBe("not-applied");
    expect(follower.executes).toHaveLength(0);
    expect(other.executes).toHaveLength(1);
  });

  test("a node does not forward a write to its own address", async () => {
    const { follower, following, client } = await pair();
    follower.follow(formatAddress(following.address));
    expect((await failed(execute(client, {}))).code).toBe("NOT_LEADER");
    expect(follower.executes).toHaveLength(1);
  });
});

describe("losing the leader", () => {
  test("a forwarded write has an unknown outcome if the leader disconnects before responding", async () => {
    const { leader, leading, client } = await pair();
    leader.onExecute = () => {};
    const numbered = failed(execute(client, { session: 1, sequence: 1 }));
    const bare = failed(execute(client, {}));
    await eventually(() => expect(leader.executes).toHaveLength(2));
    await leading.stop(0);
    for (const lost of [await numbered, await bare]) {
      expect(lost).toMatchObject({ code: "UNAVAILABLE", outcome: "unknown" });
      expect(lost.facts).toEqual({ leader: formatAddress(leading.address) });
    }
  });

  test("a forwarded write does not wait for an unresponsive former leader", async () => {
    const { leader, follower, leading, client } = await pair();
    leader.onExecute = () => {};
    const hung = failed(execute(client, { timeout_ms: 60_000 }));
    await eventually(() => expect(leader.executes).toHaveLength(1));
    const next = new FakeNode();
    follower.follow(formatAddress((await serve(next)).address));
    expect(await hung).toMatchObject({
      code: "UNAVAILABLE",
      outcome: "unknown",
      facts: { leader: formatAddress(leading.address) },
    });
    expect((await execute(client, {})).index).toBe(1);
    expect(next.executes).toHaveLength(1);
  });

  test("a forwarded write is not applied if the leader cannot be reached", async () => {
    const { follower, client } = await pair();
    const free = await bindListener();
    await free.close();
    follower.follow(formatAddress(free.address));
    const lost = await failed(execute(client, {}));
    expect(lost).toMatchObject({ code: "UNAVAILABLE", outcome: "not-applied" });
  });

  test("forwarding resumes when the leader comes back", async () => {
    const { leader, leading, client } = await pair();
    await execute(client, {});
    await leading.stop(0);
    await failed(execute(client, {}));
    await serve(leader, { listen: leading.address });
    await eventually(
      async () => expect((await execute(client, {})).index).toBeGreaterThan(0),
      5000,
    );
  });

  test("a forwarded write that times out without a response has an unknown outcome", async () => {
    const { leader, client } = await pair();
    leader.onExecute = () => {};
    const late = await failed(execute(client, { timeout_ms: 30 }));
    expect(late).toMatchObject({ code: "DEADLINE_EXCEEDED", outcome: "unknown" });
    await eventually(() => expect(leader.executes[0]?.cancelled).toBe(true));
  });

  test("a forwarded write that times out before it is sent is reported as not applied", async () => {
    const { follower, client } = await pair();
    // This server accepts connections but never responds.
    const mute: Server = createServer(() => {});
    await new Promise<void>((resolve) => mute.listen(0, "127.0.0.1", resolve));
    closeLater(async () => {
      mute.close();
    });
    const bound = mute.address();
    follower.follow(`127.0.0.1:${typeof bound === "object" ? bound?.port : 0}`);
    const late = await failed(execute(client, { timeout_ms: 30 }));
    expect(late).toMatchObject({ code: "DEADLINE_EXCEEDED", outcome: "not-applied" });
  });
});

test("a cancelled write is cancelled on the leader as well", async () => {
  const { leader, client } = await pair();
  leader.onExecute = () => {};
  const call = client.Execute({ batch: BATCH }, () => {});
  await eventually(() => expect(leader.executes).toHaveLength(1));
  call.cancel();
  await eventually(() => expect(leader.executes[0]?.cancelled).toBe(true));
});

test("forwarded writes that exceed the limit are refused, and only their stream is throttled", async () => {
  const { leader, follower, client } = await pair({
    limits: { pendingWrites: 5 },
    bounds: { refusalsPerSecond: 1, restMs: 3_600_000 },
  });
  const sinks: ExecuteSink[] = [];
  leader.onExecute = (_call, sink) => sinks.push(sink);
  const open = () => {
    const stream = client.Connect();
    const responses: Loose[] = [];
    stream.on("data", (frame) => responses.push(...frame.responses));
    stream.on("error", () => {});
    return { stream, responses };
  };
  const { stream, responses } = open();
  const execute = { batch: BATCH };
  const requests = (from: number, count: number) => {
    return { requests: Array.from({ length: count }, (_, at) => ({ id: from + at, execute })) };
  };
  for (let id = 1; id <= 5; id += 1) stream.write(requests(id, 1));
  await eventually(() => expect(sinks).toHaveLength(5));
  const here = { id: 200, execute: { ...execute, no_forward: true } };
  stream.write({ requests: [...requests(100, 70).requests, here] });
  await eventually(() => expect(responses).toHaveLength(71));
  for (const { id, failure } of responses) {
    expect(failure.code).toBe(id === 200 ? "NOT_LEADER" : "OVERLOADED");
  }
  expect(follower.executes).toHaveLength(1);
  leader.onExecute = (_call, sink) => sink.done(EMPTY_RESULT, 1);
  for (const sink of sinks) sink.done(EMPTY_RESULT, 1);
  await eventually(() => expect(responses).toHaveLength(76));
  // The first request may already have been in transit when the pause began.
  for (const id of [301, 302]) stream.write(requests(id, 1));
  const other = open();
  for (let id = 1; id <= 20; id += 1) {
    other.stream.write(requests(id, 1));
    await eventually(() => expect(other.responses).toHaveLength(id));
  }
  expect(other.responses.every(({ execute }) => execute?.index === 1)).toBe(true);
  expect(responses.find(({ id }) => id === 302)).toBeUndefined();
});

test("a client's forwarded writes are cancelled when it disconnects", async () => {
  const { leader, leading, follower, client } = await pair();
  leader.onExecute = () => {};
  const kept = execute(client, { sequence: 1 });
  await eventually(() => expect(leader.executes).toHaveLength(1));
  const stream = client.Connect();
  stream.on("error", () => {});
  // Stay below half of the stream's limit. Otherwise the leader would stop reading until writes
  // finish, which they never do.
  const requests = Array.from({ length: 1_500 }, (_, at) => {
    return { id: at + 1, execute: { batch: BATCH, sequence: at + 2 } };
  });
  stream.write({ requests });
  await eventually(() => expect(leader.executes.length).toBeGreaterThan(1));
  stream.cancel();
  await eventually(() => {
    const left = leader.executes.filter(({ cancelled }) => !cancelled);
    expect(left.map(({ sequence }) => sequence)).toEqual([1]);
  });
  expect(follower.executes).toHaveLength(0);
  await leading.stop(0);
  await failed(kept);
});

test("the number of forwarded writes is limited", async () => {
  const { leader, client } = await pair({ limits: { pendingWrites: 5 } });
  const sinks: ExecuteSink[] = [];
  leader.onExecute = (_call, sink) => sinks.push(sink);
  const writes = Array.from({ length: 6 }, () => execute(client, {}).catch((error) => error));
  const refused = await Promise.race(writes);
  expect(fromGrpc(refused, "unknown")).toMatchObject({
    code: "OVERLOADED",
    outcome: "not-applied",
  });
  await eventually(() => expect(sinks).toHaveLength(5));
  for (const sink of sinks) sink.done(EMPTY_RESULT, 1);
  const answers = await Promise.all(writes);
  expect(answers.filter(({ index }) => index === 1)).toHaveLength(5);
});
