import { expect, test } from "vitest";
import { backupText, engineText, formatJson } from "../../src/cli/commands/status.ts";
import type { ClusterStatus, NodeStatus } from "../../src/client/index.ts";
import { LAG_NEVER } from "../../src/wire/sql-codec.ts";

/** @param versions for each node, its own engine version and the cluster version it has applied */
function clusterOf(
  leader: number,
  versions: readonly [own: string, applied: string][],
): ClusterStatus {
  const nodes = versions.map(([ownEngineVersion, engineVersion], at) => {
    const appliedIndex = engineVersion === "new" ? 9 : 8;
    const status = { id: at + 1, ownEngineVersion, engineVersion, appliedIndex } as NodeStatus;
    return { endpoint: "", status, error: null };
  });
  return { leader: { id: leader, address: "" }, nodes, problems: [], canLose: 1 };
}

test("balsa status shows the new version even if the leader has not applied the upgrade yet", () => {
  const cluster = clusterOf(2, [
    ["old", "new"],
    ["new", "old"],
    ["new", "new"],
  ]);
  expect(engineText(cluster).join("")).toBe(
    "engine version new\nnode 1 runs old, and cannot become leader\n",
  );
});

test("balsa status does not mark an old-version node as unable to lead while it is still the leader", () => {
  const cluster = clusterOf(1, [
    ["old", "new"],
    ["new", "new"],
  ]);
  expect(engineText(cluster).join("")).toBe("engine version new\nnode 1 runs old\n");
});

test("balsa status --json prints a null lag for a node that has not caught up since it started", () => {
  const nodes = [LAG_NEVER, 7].map((lagMs) => {
    const status = { id: 1, lagMs, members: [] as const } as unknown as NodeStatus;
    return { endpoint: "", status, error: null };
  });
  const printed = JSON.parse(
    formatJson({ leader: null, nodes, problems: [], canLose: 0 }).join(""),
  );
  expect(printed.nodes).toMatchObject([{ lagMs: null }, { lagMs: 7 }]);
});

test.each([
  [[{}], "no continuous backup\n"],
  [[{ archive: { archivedIndex: 0, lagMs: 0 } }], "continuous backup: nothing is archived yet\n"],
  [
    [
      { archive: { archivedIndex: 5, lagMs: 9_000 } },
      { archive: { archivedIndex: 7, lagMs: 1_500 } },
    ],
    "continuous backup: up to log entry 7, 2 s behind\n",
  ],
  [
    [{ archive: { archivedIndex: 7, lagMs: 0 } }, { archiveProblem: "objects are missing" }],
    "continuous backup: see below\n",
  ],
])("balsa status shows the backup state when nodes report %j", (reports, text) => {
  const nodes = reports.map((status) => ({
    endpoint: "",
    status: status as NodeStatus,
    error: null,
  }));
  expect(backupText({ leader: null, nodes, problems: [], canLose: 0 })).toBe(text);
});
