import { expect, test } from "vitest";
import { removalText } from "../../src/cli/commands/member.ts";
import type { MemberStatus } from "../../src/client/index.ts";

/** The status of node 1, the only node queried, which has lost its connection to node `down`. */
function answers(down: number) {
  const members = [1, 2, 3, 4].map((id) => ({ id, connected: id !== down }) as MemberStatus);
  return [{ id: 1, members }];
}

test("member remove advises deleting the node's data only if no remaining member is down", () => {
  expect(removalText(3, answers(0))).toContain("delete its data directory");
  expect(removalText(3, answers(3))).toContain("delete its data directory");
  expect(removalText(3, answers(2))).toMatch(
    /^node 3 was removed .*; node 2 is down.* keep node 3/,
  );
});
