/** The messages of a node whose catalog has diverged, for its status, its log and when it halts. */

import { modifiedExternally } from "../../model/databases.ts";
import type { LogIndex, NodeId } from "../../raft/entry.ts";
import type { FindingKey } from "./divergence-vote.ts";

const UNTIL_FETCHED =
  "The node will not serve requests until it has fetched the catalog and all databases from a healthy node";

export function diverged(index: LogIndex, detail: string): string {
  return (
    `the effects of log entry ${index} differ from the leader's${detail === "" ? "" : `: ${detail}`}. ` +
    "This node has stopped serving and is comparing results with the other voters"
  );
}

export function unknownEntry(index: LogIndex, detail: string): string {
  return `log entry ${index} cannot be applied: ${detail}. This node has stopped applying and serving`;
}

export function leaderDiverged(index: LogIndex): string {
  return (
    `the leader that wrote log entry ${index} had diverged: a majority found the same effects as this node. This node will ` +
    "resume serving once the majority's result is in the log"
  );
}

export function restoring(index: LogIndex): string {
  return `this node's catalog has diverged: a majority found different effects for log entry ${index}. ${UNTIL_FETCHED}`;
}

export function damaged(index: LogIndex): string {
  return `this node's catalog is damaged: its content differs from the majority's at log entry ${index}. ${UNTIL_FETCHED}`;
}

export function changed(what: string): string {
  return `this node's ${modifiedExternally(what)}. ${UNTIL_FETCHED}`;
}

export function changedAndWaiting(what: string, alike: readonly NodeId[], silent: number): string {
  const others =
    alike.length === 0 ? "" : `; the file was also changed on node ${alike.join(" and ")}`;
  const rest = silent === 0 ? "" : `; ${silent} of the other voters have not answered`;
  return `${changed(what)}, and none has been found yet${others}${rest}`;
}

export function changedAlone(what: string): string {
  return (
    `${modifiedExternally(what)}. There is no other node to fetch it from. If the directory was only copied or restored ` +
    "without its modification times, start the node once with --accept-changed-file (option acceptChangedFile), which accepts " +
    "all files as they are. Otherwise, restore the original directory, or create a new cluster from a backup (balsa import)"
  );
}

export function changedEverywhere(what: string, others: readonly NodeId[]): string {
  return (
    `${modifiedExternally(what)}. The file was also changed on every other voter (node ${others.join(", ")}), ` +
    "so no copy is known to be correct. If the directories were only copied or restored without their modification times, " +
    "start every node once with --accept-changed-file and compare them with balsa verify. Otherwise, choose the node whose " +
    "files you trust and start only that node with --accept-changed-file. Start the others normally, and they will fetch " +
    "its catalog and all its databases"
  );
}

export function changedOften(what: string): string {
  return (
    `${modifiedExternally(what)}. This has happened at least three times within an hour: find the program that ` +
    "is writing to the file, and then restart the node"
  );
}

const CHOOSE =
  "Choose the node whose users, tokens and list of databases you trust, empty the directories of " +
  "the nodes that differ from it, and restart them so that the leader readmits them";

export function contentDivided(index: LogIndex): string {
  return (
    `the content of the catalog at log entry ${index} differs between the nodes, and no majority of the voters agrees. ` +
    CHOOSE
  );
}

const NEW_MACHINE =
  "Replace the machine, then start the node with an empty directory so that the leader readmits it";

const HALTS = {
  alone: {
    reason: "there is no other voter to compare with",
    remedy:
      "Create a new cluster from a backup (balsa import) or from this node's databases (balsa export --all --dir)",
  },
  divided: {
    reason: "no majority of the voters agrees",
    remedy: CHOOSE,
  },
  again: {
    reason:
      "this node has diverged again after fetching the catalog from a healthy node: check this machine's memory and disk",
    remedy: NEW_MACHINE,
  },
  often: {
    reason:
      "this node's catalog has been replaced repeatedly: check this machine's memory and disk",
    remedy: NEW_MACHINE,
  },
} as const;

export type HaltReason = keyof typeof HALTS;

export function halted(
  why: HaltReason,
  index: LogIndex,
  findings: ReadonlyMap<NodeId, FindingKey>,
): string {
  const { reason, remedy } = HALTS[why];
  const found = [...findings].map(([id, key]) => `node ${id} ${key}`).join(", ");
  return (
    `the effects of log entry ${index} differ between the nodes, and ${reason} ` +
    `(found: ${found}). ${remedy}`
  );
}
