import { expect, test } from "vitest";
import { backupText, engineText, formatJson } from "../../src/cli/commands/status.ts";
import type { ClusterStatus, NodeStatus } from "../../src/client/index.ts";
import { LAG_NEVER } from "../../src/wire/sql-codec.ts";

/** `versions`: for each node its own one, and the cluster's as far as it has applied it. */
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

test("balsa status shows a leader that has not applied an upgrade yet as one of the new version", () => {
  const cluster = clusterOf(2, [
    ["old", "new"],
    ["new", "old"],
    ["new", "new"],
  ]);
  expect(engineText(cluster)).toBe("engine version new\nnode 1 runs old, and does not lead\n");
});

test("balsa status does not say of an old node that it does not lead while it still leads", () => {
  const cluster = clusterOf(1, [
    ["old", "new"],
    ["new", "new"],
  ]);
  expect(engineText(cluster)).toBe("engine version new\nnode 1 runs old\n");
});

test("balsa status --json prints null as the lag of a node that has not caught up since its start", () => {
  const nodes = [LAG_NEVER, 7].map((lagMs) => {
    const status = { id: 1, lagMs, members: [] as const, clusterId: "" } as unknown as NodeStatus;
    return { endpoint: "", status, error: null };
  });
  const printed = JSON.parse(formatJson({ leader: null, nodes, problems: [], canLose: 0 }));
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
])("balsa status shows the backup of nodes that report %j", (reports, text) => {
  const nodes = reports.map((status) => ({
    endpoint: "",
    status: status as NodeStatus,
    error: null,
  }));
  expect(backupText({ leader: null, nodes, problems: [], canLose: 0 })).toBe(text);
});
