/** Tests the replication lag that a follower reports in its status (src/node/node-status.ts). */

import { expect, test } from "vitest";
import { ReplicaLag } from "../../src/node/node-status.ts";
import type { Message } from "../../src/raft/message.ts";

const heartbeat = (leaderCommit: number) => ({ kind: "Heartbeat", leaderCommit }) as Message;

test("the lag is the time since the node was last fully caught up", () => {
  const lag = new ReplicaLag();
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
  lag.received(heartbeat(455), 173, 120);
  lag.applied(400);
  expect(lag.lagMs(5_000)).toBe(-1);
  lag.applied(455);
  expect(lag.lagMs(5_000)).toBe(4_880);
});
