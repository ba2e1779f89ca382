/** Tests when a client's reads ask for the leader's lease. */

import { once } from "node:events";
import { Worker } from "node:worker_threads";
import { expect, test } from "vitest";
import type { CallOwner, Carrier } from "../../src/client/call/call.ts";
import { LeaseWitness, noteNodeInProcess } from "../../src/client/call/lease-witness.ts";
import { AllRowsCall, type ReadTerms } from "../../src/client/call/read-call.ts";
import type { Consistency } from "../../src/model/statement.ts";
import { bundled } from "../support/clusters/bundle.ts";

const aConnection = () => ({ lease: new LeaseWitness() }) as Carrier;

/** Sends a read at this time. Returns the lease that it names, and a function that answers it. */
function send(connection: Carrier, now: number, consistency: Consistency = "linearizable") {
  const terms = { now: 0, deadlineMs: 10_000, request: { kind: "query", consistency } };
  const call = new AllRowsCall({ saw() {} } as unknown as CallOwner, terms as ReadTerms, 1_000);
  call.connection = connection;
  const { lease } = call.body(now) as ReadTerms["request"];
  const response = { chunk: new Uint8Array(0), done: true, node: 1, index: 9, lagMs: 0 };
  return {
    lease,
    answer: (id?: number) => call.receive({ kind: "query", ...response, lease: id }),
  };
}

test("reads name a lease for 27 ms after the read that received it was sent", () => {
  const connection = aConnection();
  const first = send(connection, 100);
  expect(first.lease).toBeUndefined();
  first.answer(7);
  const leased = send(connection, 126.9);
  expect(leased.lease).toBe(7);
  leased.answer();
  expect(send(connection, 127).lease).toBeUndefined();
});

test("a late response does not lend its lease the time of a later read", () => {
  const connection = aConnection();
  const [early, late] = [send(connection, 100), send(connection, 120)];
  late.answer(8);
  early.answer(7);
  expect(send(connection, 140).lease).toBe(8);
});

test("only linearizable reads on the same connection name the lease", () => {
  const connection = aConnection();
  send(connection, 100).answer(7);
  expect(send(connection, 101, "session").lease).toBeUndefined();
  expect(send(aConnection(), 101).lease).toBeUndefined();
});

test("a client uses no lease while its process runs a node, even on another thread", async () => {
  const connection = aConnection();
  const forgetNode = noteNodeInProcess();
  send(connection, 100).answer(7);
  const thread = new Worker(
    `import("${bundled("src/client/call/lease-witness.ts")}").then(({ LeaseWitness }) => {
      const witness = new LeaseWitness();
      witness.granted(7, 100);
      require("node:worker_threads").parentPort.postMessage(witness.idAt(101) ?? "none");
    })`,
    { eval: true },
  );
  forgetNode();
  expect(await once(thread, "message")).toEqual(["none"]);
  expect(send(connection, 101).lease).toBeUndefined();
  send(connection, 102).answer(7);
  expect(send(connection, 103).lease).toBe(7);
});
