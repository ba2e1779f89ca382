/** Tests the comparison of the nodes' table digests. */

import { expect, test } from "vitest";
import {
  compareContents,
  differenceText,
  readContents,
} from "../../src/client/admin/compare-nodes.ts";
import type { NodeStatus } from "../../src/client/index.ts";
import { NO_RESULT } from "../../src/node/repair/check-round.ts";
import type { CheckResultResponse } from "../../src/wire/generated/messages.ts";

test("a table that is missing on a node has a null hash there", () => {
  const table = { database: 1, name: "t", rows: 1, hash: "ab" };
  const compared = compareContents(
    [[table], [table], []].map((tables, at) => ({
      node: at + 1,
      index: 1,
      tables,
      damage: [],
      unchecked: [],
    })),
  );
  expect(compared[0]?.nodes[2]?.hash).toBeNull();
  expect(compared.map(differenceText)).toEqual([
    "t differs on node 3: node 1: 1 rows, ab; node 2: 1 rows, ab; node 3: none",
  ]);
});

/** Reads two fake nodes. Their rounds have the log indexes 1, 2 and so on. */
function read(
  answer: (node: number, index: number, from: number) => Partial<CheckResultResponse>,
  second: string | { endpoint: string } = { endpoint: "2" },
  statusOfSecond: () => Partial<NodeStatus> = () => ({}),
) {
  const starts: number[] = [];
  return readContents(
    {
      routes: async () =>
        new Map([
          [1, { endpoint: "1" }],
          [2, second],
        ]),
      status: async () => ({ nodes: [{ status: { id: 2, ...statusOfSecond() } }] }) as never,
      beginCheck: async ({ from }) => ({ index: starts.push(from), term: 1 }),
      checkResult: async ({ endpoint }, { index }) => ({
        ...NO_RESULT,
        ...answer(Number(endpoint), index, starts[index - 1] ?? 0),
      }),
    },
    { deadlineMs: 50 },
  );
}

test("the databases that one node has postponed are compared only in the next round", async () => {
  const contents = await read((node, index, from) => {
    const isShort = node === 2 && from === 0;
    const ids = from > 0 ? [8] : isShort ? [7] : [7, 8];
    const tables = ids.map((database) => ({
      database,
      name: `${database} at ${index}`,
      rows: 0,
      hash: "",
    }));
    return { state: "done", tables, next: isShort ? 8 : undefined };
  });
  expect(compareContents(contents)).toMatchObject([
    { name: "7 at 1", same: true },
    { name: "8 at 2", same: true },
  ]);
});

test("a round that a node has skipped is repeated, but only twice", async () => {
  const skipping = (rounds: number) =>
    read((node, index) => ({
      state: node === 2 && index <= rounds ? "skipped" : "done",
      reason: "busy",
    }));
  expect(await skipping(2)).toMatchObject([{ index: 2 }, { index: 2 }]);
  await expect(skipping(3)).rejects.toThrow("node 2 cannot be compared: busy");
});

test("a skipped round is repeated only when the other nodes have finished reading it", async () => {
  let polls = 0;
  await read((node, index) => {
    if (index > 1) return { state: "done" };
    return { state: node === 2 ? "skipped" : ++polls < 3 ? "reading" : "waiting" };
  });
  expect(polls).toBe(3);
});

test("a comparison fails if a node is unreachable, or never reaches the round", async () => {
  await expect(read(() => ({ state: "done" }), "no response")).rejects.toThrow(
    "node 2 cannot be compared: no response",
  );
  const lagging = read((node) => ({ state: node === 1 ? "done" : "waiting", reason: "behind" }));
  await expect(lagging).rejects.toThrow("node 2 cannot be compared: behind");
});

test("a comparison waits beyond its deadline for a node that is fetching a copy", async () => {
  let polls = 0;
  const contents = await read(
    (node) => ({ state: node === 1 || polls >= 3 ? "done" : "waiting" }),
    undefined,
    () => ({ appliedIndex: 0, copying: `fetching a copy: ${++polls} MiB` }),
  );
  expect(contents).toHaveLength(2);
});
