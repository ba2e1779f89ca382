/** Counts faults and events in order to find any that never occur. */

export const COVERED = [
  "elections",
  "kills",
  "power cuts",
  "pauses",
  "clock drifts",
  "clocks frozen",
  "reads under a lease",
  "reads confirmed by a client",
  "reads confirmed by joint voters",
  "deposed leaders caught",
  "wall clock jumps",
  "wipes",
  "disk slow",
  "disk stalls",
  "disk hangs",
  "disk full",
  "failed writes",
  "failed syncs",
  "bits flipped",
  "sectors lost",
  "sectors misdirected",
  "sectors garbled",
  "partitions: one alone",
  "partitions: halves",
  "partitions: one way",
  "partitions: ring",
  "partitions: bridge",
  "partitions: swizzle",
  "links blocked",
  "links slow",
  "storms",
  "redeliveries",
  "connections reset",
  "messages lost",
  "messages doubled",
  "messages redelivered",
  "halts expected",
  "starts refused",
  "logs set aside",
  "older copies detected",
  "contents read",
  "contents found damaged",
  "databases changed",
  "changes from outside found",
  "databases exchanged",
  "compactions",
  "snapshots installed",
  "installations finished at a start",
  "members added",
  "learners added",
  "learners promoted",
  "members removed",
  "members replaced at once",
  "leaders ended in a change",
  "leaderships handed over",
  "changes refused",
  "retries",
  "unknown outcomes",
  "lost answers",
  "writes refused",
  "pipelined writes",
  "writes out of order",
  "writes overtaken",
  "interactive transactions",
  "chains finished",
  "chains left unfinished",
  "invalid requests refused",
  "transactions after a refusal",
  "transactions",
  "conflicts",
  "deadlocks",
  "blobs published",
  "blobs deleted",
  "blobs taken back",
  "databases created",
  "databases loaded",
  "images published",
  "main replaced",
  "databases dropped",
  "databases recovered",
  "databases quarantined",
  "databases fetched",
  "databases broken everywhere",
  "long jobs interrupted",
  "writes moved",
  "first steps moved",
  "later steps moved",
  "row steps moved",
  "loans of main",
  "loans of named databases",
  "entries adopted",
  "chains executed aside",
  "entries applied aside",
  "loans inherited",
  "side writers crashed",
  "side writers killed",
  "kills during a loan",
  "power cuts during a loan",
  "reads of a file that is behind",
  "content checks during a loan",
  "programs replaced",
  "engine version changed",
  "upgrades requested",
  "liveness with a broken minority",
  "worst-case disks opened",
] as const;

/**
 * These events are too rare to be required in every range of seeds. Sessions expire only when
 * several clocks jump in the same direction, and only a few seeds need an operator to choose the
 * correct database, to spot an outdated directory or to vouch for a node.
 */
type Seldom =
  | "sessions expired"
  | "entries waiting for a file"
  | "reclaims refused"
  | "snapshots during a loan"
  | "decided by hand"
  | "verdicts on a database"
  | "nodes vouched for";

export type Covered = (typeof COVERED)[number] | Seldom;

export class Coverage {
  readonly counts = new Map<Covered, number>();

  add(name: Covered, count = 1): void {
    this.counts.set(name, this.of(name) + count);
  }

  of(name: Covered): number {
    return this.counts.get(name) ?? 0;
  }

  merge(counts: { readonly [name: string]: number }): void {
    for (const name of COVERED) this.add(name, counts[name] ?? 0);
  }

  toJSON(): { readonly [name: string]: number } {
    return Object.fromEntries(this.counts);
  }
}
