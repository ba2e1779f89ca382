/** Tests a node's limits on pending reads, writes and bytes. */

import { expect, test } from "vitest";
import { DEFAULT_LIMITS } from "../../src/model/limits.ts";
import { AdmissionControl } from "../../src/node/admission.ts";

const limits = {
  ...DEFAULT_LIMITS,
  pendingWrites: 2,
  pendingReads: 1,
  pendingBytes: 100,
  requestBytes: 60,
};

test("a write over the limit is rejected until another write finishes", () => {
  const admission = new AdmissionControl(limits);
  expect(admission.enterWrite(1)).toBeNull();
  expect(admission.enterWrite(1)).toBeNull();
  expect(admission.enterWrite(1)).toMatchObject({
    code: "OVERLOADED",
    outcome: "not-applied",
    facts: { limit: "pendingWrites", value: "2" },
  });
  admission.leaveWrite(1);
  admission.leaveWrite(1);
  expect(admission.enterWrite(1)).toBeNull();
});

test("reads and writes are limited separately", () => {
  const admission = new AdmissionControl(limits);
  admission.enterWrite(1);
  expect(admission.enterRead(1)).toBeNull();
  expect(admission.enterRead(1)).toMatchObject({ facts: { limit: "pendingReads" } });
});

test("pending bytes are limited separately for reads and for writes, and each request has its own size limit", () => {
  const admission = new AdmissionControl(limits);
  expect(admission.enterWrite(61)).toMatchObject({
    code: "LIMIT_EXCEEDED",
    facts: { limit: "requestBytes", value: "60", size: "61" },
  });
  admission.leaveWrite(61);
  expect(admission.enterWrite(60)).toBeNull();
  expect(admission.enterRead(60)).toBeNull();
  expect(admission.enterWrite(41)).toMatchObject({ facts: { limit: "pendingBytes" } });
});

test("full() reports whether a request would be rejected without reserving a slot, and reuses its error object", () => {
  const admission = new AdmissionControl(limits);
  expect(admission.full("write")).toBeNull();
  admission.enterWrite(1);
  expect(admission.full("write")).toBeNull();
  admission.enterWrite(1);
  const full = admission.full("write");
  expect(full).toMatchObject({ code: "OVERLOADED", facts: { limit: "pendingWrites", value: "2" } });
  expect(admission.full("write")).toBe(full);
  expect(admission.enterWrite(1)).toBe(full);
  admission.leaveWrite(1);
  expect(admission.full("read")).toBeNull();
  admission.leaveWrite(1);
  expect(admission.full("write")).toBeNull();
  admission.enterRead(60);
  expect(admission.full("read")).toMatchObject({ facts: { limit: "pendingReads" } });
  admission.enterRead(60);
  expect(admission.full("write")).toBeNull();
  admission.enterWrite(100);
  expect(admission.full("write")).toMatchObject({ facts: { limit: "pendingBytes" } });
});

test("a user who fills a queue does not lock out other users, and the total stays bounded", () => {
  const admission = new AdmissionControl({ ...limits, pendingWrites: 8, pendingReads: 8 });
  for (let count = 0; count < 8; count += 1) {
    expect(admission.enterWrite(1, "greedy")).toBeNull();
    expect(admission.enterRead(1, "greedy")).toBeNull();
  }
  expect(admission.full("write", "greedy")?.code).toBe("OVERLOADED");
  expect(admission.full("read", "greedy")?.code).toBe("OVERLOADED");
  expect(admission.enterRead(1, "quiet")).toBeNull();
  for (let count = 0; count < 8; count += 1)
    expect(admission.enterWrite(1, `user${count}`)).toBeNull();
  expect(admission.full("write", "late")?.code).toBe("OVERLOADED");
});
