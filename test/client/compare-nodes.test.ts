/** Tests the comparison of the nodes' table digests. */

import { expect, test } from "vitest";
import { compareContents, differenceText } from "../../src/client/admin/compare-nodes.ts";

test("a table that is missing on a node has a null hash there", () => {
  const table = { name: "t", rows: 1, hash: "ab" };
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
