/**
 * Tests the Connect stream: response matching, batching, flow control, cancellation, limits and
 * misbehaving clients.
 */

import { type ClientDuplexStream, status as Code } from "@grpc/grpc-js";
import { afterEach, describe, expect, onTestFinished, test, vi } from "vitest";
import type { ExecuteSink } from "../../src/ports/node-service.ts";
import { Access } from "../../src/rpc/access/access.ts";
import type { RunningServer, ServerOptions } from "../../src/rpc/server.ts";
import { fromGrpc } from "../../src/wire/status.ts";
import {
  EMPTY_RESULT,
  FakeNode,
  failure,
  type Loose,
  serve,
  settled,
  sqlClient,
} from "./fake-node.ts";
import { closeEverything, eventually } from "./loopback.ts";

afterEach(closeEverything);

const BATCH = { statements: [{ sql: "INSERT INTO t VALUES (1)" }] };
const SELECT = { statement: { sql: "SELECT 1" } };

class Stream {
  readonly frames: Loose[] = [];
  readonly call: ClientDuplexStream<object, Loose>;
  error: Loose = null;
  ended = false;

  constructor(server: RunningServer) {
    this.call = sqlClient(server.address, { "grpc.max_receive_message_length": -1 }).Connect();
    this.call.on("data", (frame) => this.frames.push(frame));
    this.call.on("error", (error) => {
      this.error = error;
    });
    this.call.on("end", () => {
      this.ended = true;
    });
  }

  send(...requests: object[]): void {
    this.call.write({ requests });
  }

  get responses(): Loose[] {
    return this.frames.flatMap((frame) => frame.responses ?? []);
  }

  of(id: number): Loose[] {
    return this.responses.filter((response) => response.id === id);
  }

  chunks(id: number): number[] {
    return this.of(id).map(({ query }) => query.chunk.rows[0].values[0].integer);
  }
}

async function open(options: Partial<ServerOptions> = {}) {
  const node = new FakeNode();
  const server = await serve(node, options);
  return { node, server, stream: new Stream(server) };
}

describe("watches", () => {
  const watch = (id: number) => ({ id, query: { watch: { tables: ["t"], after: id } } });

  test("a watch ends on the node when it is cancelled or its stream breaks", async () => {
    const { node, stream } = await open();
    stream.send(watch(1), watch(2), { id: 1, cancel: {} });
    await eventually(() => expect([...node.watches.keys()]).toMatchObject([{ after: 2 }]));
    stream.call.cancel();
    await eventually(() => expect(node.watches.size).toBe(0));
  });

  test("a stopping node rejects its watches instead of waiting for them", async () => {
    const { node, server, stream } = await open();
    stream.send(watch(1));
    await eventually(() => expect(node.watches.size).toBe(1));
    await server.stop();
    await eventually(() =>
      expect(stream.of(1)).toMatchObject([{ failure: { code: "UNAVAILABLE" } }]),
    );
  });
});

describe("requests and responses", () => {
  test("a caller that may not use main can still ask for the term", async () => {
    const denial = vi.spyOn(Access.prototype, "databaseDenial");
    onTestFinished(() => denial.mockRestore());
    denial.mockReturnValue(failure("PERMISSION_DENIED", "another database"));
    const { node, stream } = await open();
    stream.send({ id: 1, term: {} }, { id: 2, query: SELECT });
    await eventually(() => expect(stream.responses).toHaveLength(2));
    expect(stream.of(1)).toMatchObject([{ term: { node: 1, term: node.current.term } }]);
    expect(stream.of(2)).toMatchObject([{ failure: { code: "PERMISSION_DENIED" } }]);
  });

  test("responses on a stream are matched by id, in any order", async () => {
    const { node, stream } = await open();
    const sinks: ExecuteSink[] = [];
    node.onExecute = (_call, sink) => sinks.push(sink);
    const execute = (sequence: number) => ({ batch: BATCH, session: 1, sequence });
    stream.send({ id: 5, execute: execute(1) }, { id: 9, execute: execute(2) });
    stream.send({ id: 7, open_session: {} }, { id: 3, query: SELECT });
    await eventually(() => expect(stream.of(3)).toHaveLength(1));
    await eventually(() => expect(sinks).toHaveLength(3));
    sinks[1]?.failed(failure("SQLITE_CONSTRAINT", "no"));
    sinks[0]?.done(EMPTY_RESULT, 41);
    const opened = Buffer.from([8, 77, 16, 5]);
    sinks[2]?.done(opened, 5);
    await eventually(() => expect(stream.responses).toHaveLength(4));
    expect(stream.of(5)[0].execute).toMatchObject({ index: 41 });
    expect(stream.of(9)[0].failure).toMatchObject({ code: "SQLITE_CONSTRAINT", message: "no" });
    expect(stream.of(7)[0].open_session).toEqual({ session: 77, index: 5 });
    expect(stream.of(3)[0].query).toMatchObject({ done: true, node: 1 });
    expect(node.executes.map(({ sequence }) => sequence)).toEqual([1, 2, 0]);
  });

  test("responses produced in the same event loop turn share a frame", async () => {
    const { node, stream } = await open();
    const sinks: ExecuteSink[] = [];
    node.onExecute = (_call, sink) => sinks.push(sink);
    stream.send(
      ...Array.from({ length: 500 }, (_, at) => ({ id: at + 1, execute: { batch: BATCH } })),
    );
    await eventually(() => expect(sinks).toHaveLength(500));
    for (const sink of sinks) sink.done(EMPTY_RESULT, 1);
    await eventually(() => expect(stream.responses).toHaveLength(500));
    expect(stream.frames).toHaveLength(1);
  });

  test("response frames stay below 1 MB, and a larger response is sent in its own frame", async () => {
    const { node, stream } = await open();
    const result = Buffer.concat([EMPTY_RESULT, unknownField(300_000)]);
    const large = Buffer.concat([EMPTY_RESULT, unknownField(3_000_000)]);
    node.onExecute = (call, sink) => sink.done(call.sequence === 5 ? large : result, 1);
    const requests = Array.from({ length: 10 }, (_, at) => {
      return { id: at + 1, execute: { batch: BATCH, session: 1, sequence: at } };
    });
    stream.send(...requests);
    await eventually(() => expect(stream.responses).toHaveLength(10));
    const counts = stream.frames.map((frame) => frame.responses.length);
    expect(Math.max(...counts)).toBeLessThanOrEqual(3);
    const alone = stream.frames.find((frame) => frame.responses.some((one: Loose) => one.id === 6));
    expect(alone.responses).toHaveLength(1);
  });

  test("the server acknowledges a stream before the client sends any request", async () => {
    const { stream } = await open();
    await new Promise((resolve) => stream.call.once("metadata", resolve));
  });

  test("a write that exceeds the size limit fails without affecting other requests", async () => {
    const { node, stream } = await open({ limits: { requestBytes: 100 } });
    const batch = { statements: [{ sql: "x".repeat(200) }] };
    stream.send({ id: 1, execute: { batch } }, { id: 2, execute: { batch: BATCH } });
    await eventually(() => expect(stream.responses).toHaveLength(2));
    expect(stream.of(1)[0].failure.code).toBe("LIMIT_EXCEEDED");
    expect(stream.of(2)[0].execute.index).toBe(1);
    expect(node.executes).toHaveLength(1);
  });
});

describe("rows", () => {
  test("a read without a window receives all chunks in order", async () => {
    const { node, stream } = await open();
    node.chunks = 100;
    stream.send({ id: 1, query: SELECT });
    await eventually(() => expect(stream.of(1)).toHaveLength(100));
    expect(stream.chunks(1)).toEqual(Array.from({ length: 100 }, (_, at) => at + 1));
    expect(stream.of(1).at(-1)?.query.done).toBe(true);
  });

  test("a read with a window receives more chunks only after a Fetch", async () => {
    const { node, stream } = await open();
    node.chunks = 20;
    stream.send({ id: 1, query: { ...SELECT, window: 3 } }, { id: 2, query: SELECT });
    await eventually(() => expect(stream.of(2)).toHaveLength(20));
    expect(stream.chunks(1)).toEqual([1, 2, 3]);
    stream.send({ id: 1, fetch: { chunks: 7 } });
    await eventually(() => expect(stream.of(1)).toHaveLength(10));
    expect(node.queries[0]?.produced).toBe(10);
    stream.send({ id: 1, fetch: { chunks: 100 } });
    await eventually(() => expect(stream.of(1).at(-1)?.query.done).toBe(true));
    expect(stream.of(1)).toHaveLength(20);
  });

  test("a Cancel message stops a read without a response and frees its id", async () => {
    const { node, stream } = await open();
    node.chunks = 10;
    stream.send({ id: 1, query: { ...SELECT, window: 2 } });
    await eventually(() => expect(stream.of(1)).toHaveLength(2));
    stream.send({ id: 1, cancel: {} });
    await eventually(() => expect(node.queries[0]?.cancelled).toBe(true));
    node.chunks = 1;
    stream.send({ id: 1, query: SELECT });
    await eventually(() => expect(stream.of(1)).toHaveLength(3));
  });

  test("a read that fails on the node returns the failure to the client", async () => {
    const { node, stream } = await open();
    node.queryFailure = failure("NOT_SERVING", "its data differ");
    stream.send({ id: 1, query: SELECT });
    await eventually(() => expect(stream.of(1)[0]?.failure.code).toBe("NOT_SERVING"));
  });

  test("a Fetch or Cancel for a finished request is ignored", async () => {
    const { stream } = await open();
    stream.send({ id: 8, fetch: { chunks: 1 } }, { id: 9, cancel: {} }, { id: 1, query: SELECT });
    await eventually(() => expect(stream.responses).toHaveLength(1));
    expect(stream.error).toBeNull();
  });
});

describe("the end of a stream", () => {
  test("a client's pending requests are cancelled when it disconnects", async () => {
    const { node, stream } = await open();
    node.onExecute = () => {};
    node.chunks = 10;
    stream.send({ id: 1, execute: { batch: BATCH } }, { id: 2, query: { ...SELECT, window: 1 } });
    await eventually(() => expect(node.queries[0]?.produced).toBe(1));
    stream.call.cancel();
    await eventually(() => {
      expect(node.executes[0]).toMatchObject({ cancelled: true, cause: "disconnected" });
      expect(node.queries[0]?.cancelled).toBe(true);
    });
    expect(node.queries[0]?.produced).toBe(1);
  });

  test("a client that half-closes its stream receives all responses before the stream ends", async () => {
    const { node, stream } = await open();
    const sinks: ExecuteSink[] = [];
    node.onExecute = (_call, sink) => sinks.push(sink);
    node.chunks = 9;
    stream.send({ id: 1, execute: { batch: BATCH } }, { id: 2, query: { ...SELECT, window: 2 } });
    stream.call.end();
    await eventually(() => expect(stream.of(2)).toHaveLength(9));
    expect(stream.ended).toBe(false);
    sinks[0]?.done(EMPTY_RESULT, 4);
    await eventually(() => expect(stream.ended).toBe(true));
    expect(stream.of(1)[0].execute.index).toBe(4);
  });

  test("a stopping server finishes a stream's requests, refuses new ones, and ends the stream", async () => {
    const { node, server, stream } = await open();
    const sinks: ExecuteSink[] = [];
    node.onExecute = (_call, sink) => sinks.push(sink);
    stream.send({ id: 1, execute: { batch: BATCH } });
    await eventually(() => expect(sinks).toHaveLength(1));
    const stopped = server.stop(5000);
    stream.send({ id: 2, execute: { batch: BATCH } });
    await eventually(() => expect(stream.of(2)[0]?.failure.code).toBe("UNAVAILABLE"));
    sinks[0]?.done(EMPTY_RESULT, 4);
    await stopped;
    await eventually(() => expect(stream.ended).toBe(true));
    expect(stream.of(1)[0].execute.index).toBe(4);
    expect(stream.error).toBeNull();
    expect(node.executes).toHaveLength(1);
  });

  test.each([
    ["a duplicate request id", () => [{ id: 1, query: { ...SELECT, window: 1 } }]],
    ["a request without a body", () => [{ id: 2 }]],
  ])("%s ends the stream with PROTOCOL and cancels its other requests", async (_what, requests) => {
    const { node, stream } = await open();
    node.chunks = 10;
    stream.send({ id: 1, query: { ...SELECT, window: 1 } });
    await eventually(() => expect(stream.of(1)).toHaveLength(1));
    stream.send(...requests());
    await eventually(() => expect(stream.error?.code).toBe(Code.INVALID_ARGUMENT));
    expect(fromGrpc(stream.error, "unknown").code).toBe("PROTOCOL");
    expect(node.queries[0]?.cancelled).toBe(true);
  });

  test("a 100 MB frame ends its own stream but not other streams", async () => {
    const { node, server, stream } = await open();
    const other = new Stream(server);
    node.onExecute = (call, sink) => {
      if (call.sequence === 0) sink.done(EMPTY_RESULT, 1);
    };
    stream.send({ id: 1, execute: { batch: BATCH, session: 1, sequence: 1 } });
    await eventually(() => expect(node.executes).toHaveLength(1));
    const blob = Buffer.alloc(100 * 1024 * 1024);
    stream.send({ id: 2, execute: { batch: { statements: [{ sql: "x", args: [{ blob }] }] } } });
    await eventually(() => expect(stream.error?.code).toBe(Code.RESOURCE_EXHAUSTED));
    await eventually(() => expect(node.executes[0]?.cancelled).toBe(true));
    other.send({ id: 1, execute: { batch: BATCH } });
    await eventually(() => expect(other.responses).toHaveLength(1));
  });
});

describe("bounds", () => {
  test("pending writes do not stop the server from reading the stream", async () => {
    const { node, stream } = await open();
    node.onExecute = () => {};
    const batch = { statements: [{ sql: "x", args: [{ blob: Buffer.alloc(1_000_000) }] }] };
    for (let id = 1; id <= 24; id++) stream.send({ id, execute: { batch } });
    stream.send({ id: 25, query: SELECT });
    await eventually(() => expect(stream.of(25)).toHaveLength(1));
  });

  test("reads that are waiting for a Fetch do not stop the server from reading the stream", async () => {
    const { node, stream } = await open({ bounds: { chunks: 8 } });
    node.chunks = 2;
    for (let id = 1; id <= 200; id++) stream.send({ id, query: { ...SELECT, window: 1 } });
    await eventually(() => expect(stream.responses).toHaveLength(200));
    for (let id = 1; id <= 200; id++) stream.send({ id, fetch: { chunks: 1 } });
    await eventually(() => expect(stream.responses).toHaveLength(400));
  });

  test("reads fail with OVERLOADED once the limit on open reads is reached", async () => {
    const { node, stream } = await open({ bounds: { openQueries: 2 } });
    node.chunks = 2;
    for (const id of [1, 2, 3]) stream.send({ id, query: { ...SELECT, window: 1 } });
    await eventually(() => expect(stream.of(3)[0]?.failure.code).toBe("OVERLOADED"));
  });

  test("reads are paused while the client is not consuming their results", async () => {
    const { node, stream } = await open();
    node.chunks = 400;
    node.chunkBytes = 50_000;
    stream.send({ id: 1, query: SELECT }, { id: 2, query: SELECT });
    await eventually(() => expect(stream.responses.length).toBeGreaterThan(0));
    stream.call.pause();
    const produced = () => node.queries.reduce((sum, query) => sum + query.produced, 0);
    await settled(produced);
    // The node is notified that the client has stopped reading.
    expect(node.queries.map(({ holds }) => holds.at(-1))).toEqual([true, true]);
    // Only part of the 40 MB is in transit: 2 MiB of responses, the HTTP/2 window, and 16 frames
    // buffered by grpc-js.
    expect(produced()).toBeLessThan(500);
    // The client's new requests are not read either.
    node.chunks = 1;
    for (let id = 3; id < 100; id++) stream.send({ id, query: SELECT });
    await settled(() => node.queries.length);
    expect(node.queries.length).toBeLessThan(20);
    stream.call.resume();
    await eventually(() => expect(stream.of(99)).toHaveLength(1));
    await eventually(() => expect(stream.of(1)).toHaveLength(400));
    // Both reads continue concurrently.
    expect(stream.of(2).length).toBeGreaterThan(200);
    await eventually(() => expect(stream.of(2)).toHaveLength(400));
    for (const { holds } of node.queries.slice(0, 2)) expect(holds).toContain(false);
  });

  test("reads that arrive in one frame are started only up to the limit", async () => {
    const { node, stream } = await open({ bounds: { chunks: 40 } });
    node.pumpsQueries = false;
    const reads = Array.from({ length: 300 }, (_, at) => ({ id: at + 1, query: SELECT }));
    stream.send(...reads, { id: 1_000, execute: { batch: BATCH } });
    const first = await settled(() => node.queries.length);
    expect(first).toBeGreaterThan(40);
    // The limit is checked every 32 requests.
    expect(first).toBeLessThanOrEqual(40 + 32);
    for (let done = 0; done < 300; done += 1) {
      await eventually(() => expect(node.queries.length).toBeGreaterThan(done));
      node.queries[done]?.pump();
    }
    await eventually(() => expect(stream.responses).toHaveLength(301));
    expect(stream.of(1_000)[0]?.execute).toBeDefined();
  });
});

/** Encodes an unknown field, which is used to pad a response. */
function unknownField(bytes: number): Buffer {
  const header = [0xfa, 0x01];
  for (let rest = bytes; rest > 0; rest = Math.floor(rest / 128)) {
    header.push(rest >= 128 ? (rest % 128) | 128 : rest);
  }
  return Buffer.concat([Buffer.from(header), Buffer.alloc(bytes)]);
}

describe("an overloaded node", () => {
  const TOO_MUCH = failure("OVERLOADED", "too much", "not-applied", { limit: "pendingWrites" });
  const requests = (from: number, count: number) =>
    Array.from({ length: count }, (_, at) => ({ id: from + at, execute: { batch: BATCH } }));

  test("the server rejects requests without passing them on when the node is overloaded", async () => {
    const { node, stream } = await open();
    node.full = TOO_MUCH;
    stream.send(...requests(1, 100), { id: 101, query: SELECT });
    await eventually(() => expect(stream.responses).toHaveLength(101));
    for (const response of stream.responses) {
      expect(response.failure).toMatchObject({ code: "OVERLOADED", message: "too much" });
      expect(response.failure.facts).toEqual({ limit: "pendingWrites" });
    }
    expect([node.executes.length, node.queries.length]).toEqual([0, 0]);
  });

  test("an overloaded node throttles only the stream that is flooding it", async () => {
    const { node, server, stream } = await open({
      bounds: { refusalsPerSecond: 1, restMs: 3_600_000 },
    });
    node.full = TOO_MUCH;
    stream.send(...requests(1, 100));
    await eventually(() => expect(stream.responses).toHaveLength(100));
    node.full = null;
    stream.send(...requests(101, 100));
    const other = new Stream(server);
    for (let id = 1; id <= 20; id += 1) {
      other.send(...requests(id, 1));
      await eventually(() => expect(other.of(id)[0]?.execute).toBeDefined());
    }
    // Only the message that was already in transit when the pause began may have been executed.
    expect(node.executes.length).toBeLessThanOrEqual(120);
    stream.send(...requests(201, 100));
    other.send(...requests(21, 1));
    await eventually(() => expect(other.of(21)).toHaveLength(1));
    expect(stream.of(201)).toHaveLength(0);
  });

  test("the server resumes reading from a throttled stream after the pause", async () => {
    const { node, stream } = await open({ bounds: { refusalsPerSecond: 1, restMs: 20 } });
    node.full = TOO_MUCH;
    stream.send(...requests(1, 100));
    await eventually(() => expect(stream.responses).toHaveLength(100));
    node.full = null;
    for (const from of [101, 201, 301]) stream.send(...requests(from, 100));
    await eventually(() => expect(stream.of(400)[0]?.execute).toBeDefined());
    expect(node.executes).toHaveLength(300);
  });

  test("a stream with an open transaction is not throttled", async () => {
    const { node, stream } = await open({ bounds: { refusalsPerSecond: 1, restMs: 3_600_000 } });
    stream.send({ id: 1, begin: {} });
    await eventually(() => expect(stream.of(1)[0]?.begin).toBeDefined());
    node.full = TOO_MUCH;
    stream.send(...requests(2, 100));
    await eventually(() => expect(stream.of(101)).toHaveLength(1));
    for (let id = 201; id <= 203; id += 1) {
      stream.send({ id, step: { transaction: 1, step: "STEP_KIND_RUN", batch: BATCH } });
      await eventually(() => expect(stream.of(id)[0]?.execute).toBeDefined());
    }
  });
});
