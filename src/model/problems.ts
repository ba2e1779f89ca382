/**
 * The catalogue of operational problems. `balsa status`, its exit status, the metrics and the
 * alerts are built from it.
 *
 * Each component of a node reports its problems through a `problems()` method, which
 * `Node.problems()` calls. Problems are computed from the component's current state, so they
 * disappear as soon as their cause is resolved.
 */

import type { Problem } from "../wire/generated/messages.ts";

export type { Problem };

interface ProblemKind {
  /**
   * `critical` means that requests or backups are failing, or will if another node fails. A
   * `warning` is not urgent.
   */
  readonly severity: Problem["severity"];
  /** The title of the alert, and the heading of the runbook in docs/operating/runbooks.md. */
  readonly title: string;
}

export const PROBLEMS = {
  // Nodes and members.
  NO_LEADER: { severity: "critical", title: "The cluster has no leader" },
  NO_SPARE_VOTER: { severity: "critical", title: "The cluster cannot lose a node" },
  TWO_CLUSTERS: { severity: "critical", title: "Nodes belong to two clusters" },
  UNKNOWN_NODE: { severity: "critical", title: "A node ignores an unknown node" },
  NODE_UNREACHABLE: { severity: "warning", title: "A node is not responding" },
  NODE_BEHIND: { severity: "warning", title: "A node is behind" },
  NOT_SERVING: { severity: "critical", title: "A node is not serving" },

  // Single databases.
  DATABASE_BROKEN: { severity: "critical", title: "A database is broken on all nodes" },
  DATABASE_REPAIRING: { severity: "warning", title: "A database is out of service on a node" },
  DATABASE_SET_ASIDE: { severity: "warning", title: "A copy of a database was set aside" },
  DATABASE_UNCHECKED: { severity: "warning", title: "A database was not checked" },
  NO_CHECKSUMS: { severity: "warning", title: "A database lacks page checksums" },

  // Disks and data directories.
  DIRECTORY_MISSING: { severity: "critical", title: "A data directory is missing or replaced" },
  DISK_FULL: { severity: "critical", title: "A disk is full" },
  DISK_STALLED: { severity: "critical", title: "Disk writes are stalled" },
  DISK_SPACE_LOW: { severity: "warning", title: "A disk is low on space" },

  // Requests.
  WRITER_BLOCKED: { severity: "critical", title: "Writes are blocked" },
  WRITER_CRASHING: { severity: "warning", title: "The writer keeps crashing" },
  PROCEDURES_NOT_LOADED: { severity: "critical", title: "A node cannot load its procedures" },
  PROCEDURES_DIFFER: { severity: "warning", title: "Nodes have different procedures" },

  // Continuous backup.
  ARCHIVE_NOT_ON_ALL_NODES: { severity: "warning", title: "Only some nodes have an archive" },
  ARCHIVE_STARTING: { severity: "warning", title: "The first backup is not complete" },
  ARCHIVE_FAILING: { severity: "critical", title: "The archive cannot be written" },
  ARCHIVE_BEHIND: { severity: "critical", title: "The archive is behind" },
  ARCHIVE_COPY_FAILING: {
    severity: "critical",
    title: "The database is not copied to the archive",
  },
  ARCHIVE_RETENTION_FAILING: { severity: "warning", title: "Expired backups are not removed" },
  ARCHIVE_GAP: { severity: "critical", title: "The archive has lost objects" },
  ARCHIVE_FORKED: { severity: "critical", title: "Two clusters use one archive" },

  // Certificates and clocks.
  CLIENTS_REFUSED: { severity: "critical", title: "Clients cannot connect to a node" },
  CERTIFICATE_INVALID: { severity: "critical", title: "A certificate is not valid" },
  CERTIFICATE_WRONG_HOST: { severity: "critical", title: "A certificate is for another host" },
  CERTIFICATE_EXPIRING: { severity: "warning", title: "A certificate expires soon" },
  CERTIFICATE_NOT_LOADED: { severity: "warning", title: "A changed certificate was not loaded" },
  CLOCK_SKEW: { severity: "warning", title: "A clock is wrong" },
  LOG_TIME_AHEAD: { severity: "warning", title: "Log time is ahead of the clock" },
} as const satisfies Record<string, ProblemKind>;

export type ProblemCode = keyof typeof PROBLEMS;

/**
 * @param message what is wrong, including the node and any figures, such as "the disk of node 2 has
 *   12 MiB free"
 * @param fix the command or step that resolves the problem, in one line
 */
export function problem(code: ProblemCode, message: string, fix: string): Problem {
  return { code, severity: PROBLEMS[code].severity, message, fix, runbook: runbookOf(code) };
}

/** The path of the runbook in the repository and in the npm package. */
export function runbookOf(code: ProblemCode): string {
  const anchor = PROBLEMS[code].title.toLowerCase().replaceAll(/[^\w -]/g, "");
  return `docs/operating/runbooks.md#${anchor.replaceAll(" ", "-")}`;
}

/** Names a node in a message, with its address if it is known. */
export function nodeName({ id, address }: { id: number; address?: string | undefined }): string {
  return address === undefined ? `node ${id}` : `node ${id} at ${address}`;
}

/** Reports a node that is still running with its data from before `balsa recover`. */
export function oldNodeProblem(address: string): Problem {
  const message = `${address} is an old node of the cluster that balsa recover has replaced`;
  return problem("TWO_CLUSTERS", message, "stop that node, and empty its directory");
}

/** Reports that node `id` refuses a running peer, for its release, platform or extensions. */
export function refusedPeerProblem(id: number, peer: number, conflict: string): Problem {
  const message = `node ${id} refuses node ${peer} as a peer: ${conflict}`;
  const fix = "run all nodes with compatible releases, on one platform, with the same extensions";
  return problem("NODE_UNREACHABLE", message, fix);
}

/** Returns the peer of a `refusedPeerProblem`, or null for any other problem. */
export function refusedPeerOf({ message }: Problem): number | null {
  const [, peer] = /^node \d+ refuses node (\d+) as a peer/.exec(message) ?? [];
  return peer === undefined ? null : Number(peer);
}
