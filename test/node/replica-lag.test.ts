/** Tests the replication lag that a follower reports in its status (src/node/node-status.ts). */

import { expect, test } from "vitest";
import { ReplicaLag } from "../../src/node/node-status.ts";
import type { Message } from "../../src/raft/message.ts";

const heartbeat = (leaderCommit: number) => ({ kind: "Heartbeat", leaderCommit }) as Message;
const append = (leaderCommit: number) => ({ kind: "AppendEntries", leaderCommit }) as Message;
const readIndex = (index: number) => ({ kind: "ReadIndexResult", index }) as Message;

test("the lag is the time since the node was last fully caught up", () => {
  const lag = new ReplicaLag();
  lag.received(append(5), 5, 50);
  lag.received(heartbeat(5), 5, 100);
  expect(lag.lagMs(130)).toBe(30);
  lag.received(heartbeat(9), 5, 200);
  lag.applied(8);
  expect(lag.lagMs(300)).toBe(200);
  lag.applied(9);
  expect(lag.lagMs(300)).toBe(100);
});

test("a restarted node's lag is unknown until it catches up, even if the leader sends it low commit indexes", () => {
  const lag = new ReplicaLag();
  lag.received(heartbeat(0), 173, 100);
  expect(lag.lagMs(110)).toBe(-1);
  lag.received(append(455), 173, 120);
  lag.applied(400);
  expect(lag.lagMs(5_000)).toBe(-1);
  lag.applied(455);
  expect(lag.lagMs(5_000)).toBe(4_880);
});

test.each([0, 173])(
  "heartbeats at a node's own index %i do not show that it has caught up",
  (own) => {
    const lag = new ReplicaLag();
    lag.received(heartbeat(own), own, 100);
    lag.received(readIndex(455), own, 110);
    lag.received(heartbeat(own), own, 120);
    expect(lag.lagMs(130)).toBe(-1);
  },
);

test("the lag of a node that returns from a partition includes the partition", () => {
  const lag = new ReplicaLag();
  lag.received(readIndex(5), 5, 100);
  lag.received(heartbeat(5), 5, 60_000);
  expect(lag.lagMs(60_100)).toBe(60_000);
});
