/** Tests interactive transactions on a stream, as a client in another language would send them. */

import type { ClientDuplexStream } from "@grpc/grpc-js";
import { afterEach, expect, test } from "vitest";
import { decode, FakeNode, failure, type Loose, serve, sqlClient } from "./fake-node.ts";
import { closeEverything, eventually } from "./loopback.ts";

afterEach(closeEverything);

const RUN = { transaction: 1, step: "STEP_KIND_RUN", batch: { statements: [{ sql: "SELECT 1" }] } };
const BEGIN = {
  session: 9,
  sequence: 4,
  acknowledged_through: 2,
  timeout_ms: 100,
  idle_ms: 200,
  total_ms: 300,
  read_only: true,
  consistency: "CONSISTENCY_STALE",
  at_least: 7,
  max_staleness_ms: 50,
};

async function open() {
  const node = new FakeNode();
  const server = await serve(node);
  const responses: Loose[] = [];
  const call: ClientDuplexStream<object, Loose> = sqlClient(server.address).Connect();
  call.on("data", (frame) => responses.push(...frame.responses));
  call.on("error", () => {});
  const send = (...requests: object[]) => call.write({ requests });
  const of = (id: number) => responses.filter((response) => response.id === id);
  return { node, call, send, of };
}

test("a transaction's begin request and steps reach the node, and each response carries its request's id", async () => {
  const { node, send, of } = await open();
  send({ id: 1, begin: BEGIN });
  await eventually(() => expect(of(1)[0]?.begin).toEqual({ node: 1, index: 10 }));
  expect(node.transactions[0]).toMatchObject({
    session: 9,
    sequence: 4,
    acknowledgedThrough: 2,
    user: "",
    timeoutMs: 100,
    idleMs: 200,
    totalMs: 300,
    readOnly: true,
    consistency: "stale",
    atLeast: 7,
    maxStalenessMs: 50,
  });
  const kinds = ["SAVEPOINT", "RELEASE", "ROLLBACK_TO", "COMMIT"];
  const rest = kinds.map((kind, at) => ({
    id: 3 + at,
    step: { transaction: 1, step: `STEP_KIND_${kind}` },
  }));
  send({ id: 2, step: { ...RUN, timeout_ms: 40 } }, ...rest);
  await eventually(() => expect(of(6)).toHaveLength(1));
  const steps = node.transactions[0]?.steps ?? [];
  expect(steps.map(({ step }) => step)).toEqual([
    "run",
    "savepoint",
    "release",
    "rollbackTo",
    "commit",
  ]);
  expect(decode("Batch", steps[0]?.batch ?? new Uint8Array())).toMatchObject(RUN.batch);
  expect(steps[0]?.timeoutMs).toBe(40);
  expect(of(2)[0].execute).toBeDefined();
});

test("a Cancel message rolls back a transaction, and its later steps fail", async () => {
  const { node, send, of } = await open();
  send({ id: 1, begin: {} });
  await eventually(() => expect(of(1)).toHaveLength(1));
  send({ id: 1, cancel: {} }, { id: 2, step: RUN });
  await eventually(() => expect(of(2)[0]?.failure.code).toBe("TRANSACTION_ABORTED"));
  expect(node.transactions[0]).toMatchObject({ cancelled: true, steps: [] });
});

test("a transaction aborted by the node is reported once under its id", async () => {
  const { node, send, of } = await open();
  send({ id: 1, begin: {} });
  await eventually(() => expect(of(1)).toHaveLength(1));
  node.transactions[0]?.sink.failed(failure("TRANSACTION_TIMEOUT"));
  await eventually(() => expect(of(1)[1]?.failure.code).toBe("TRANSACTION_TIMEOUT"));
  // The id is free again.
  send({ id: 1, begin: {} });
  await eventually(() => expect(of(1)).toHaveLength(3));
});

test.each(["cancels", "half-closes"])(
  "open transactions are rolled back when the client %s its stream",
  async (how) => {
    const { node, call, send, of } = await open();
    send({ id: 1, begin: {} }, { id: 2, begin: {} });
    await eventually(() => expect(of(2)).toHaveLength(1));
    if (how === "cancels") call.cancel();
    else call.end();
    await eventually(() => {
      expect(node.transactions.map(({ cancelled }) => cancelled)).toEqual([true, true]);
    });
  },
);

test("a query for the outcome of a commit reaches the node as a write", async () => {
  const { node, send, of } = await open();
  send({ id: 1, execute: { session: 3, sequence: 8, resolve_transaction: true } });
  await eventually(() => expect(of(1)).toHaveLength(1));
  expect(node.executes[0]).toMatchObject({
    session: 3,
    sequence: 8,
    action: { kind: "resolveTransaction" },
  });
});
