import { expect, test } from "vitest";
import type { ClusterAdmin } from "../../src/client/index.ts";
import { backupsOf } from "../../src/console/cluster-state.ts";

test("the archive is listed by the first node that is able to, and by the leader last", async () => {
  const archive = { archivedIndex: 1, lagMs: 0 };
  const roles = ["leader", "follower", "follower"];
  const asked: number[] = [];
  const admin = {
    status: async () => ({
      nodes: roles.map((role, at) => ({ status: { id: at + 1, role, archive } })),
    }),
    archiveRanges: async (id: number) => {
      asked.push(id);
      if (id !== 1) throw new Error("this node cannot reach the archive");
      return { url: "file:///archive", ranges: [], problems: [] };
    },
  };
  expect(await backupsOf(admin as unknown as ClusterAdmin)).toMatchObject({
    url: "file:///archive",
  });
  expect(asked).toEqual([2, 3, 1]);
});
