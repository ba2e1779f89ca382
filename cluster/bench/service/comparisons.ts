/** The rows of the service benchmark's tables, and the conditions under which they are measured. */

import type { Operation } from "./workloads.ts";

export interface Comparison {
  readonly title: string;
  readonly balsa: Operation;
  readonly postgres: Operation;
  /** The target ratio to PostgreSQL, by number of callers. */
  readonly targets: { readonly [callers: number]: number };
}

function pair(balsa: Operation, postgres: Operation, title: string, targets = {}): Comparison {
  return { title, balsa, postgres, targets };
}

function same(name: Operation, title = `\`${name}\``, targets = {}): Comparison {
  return pair(name, name, title, targets);
}

export const COMPARISONS = {
  procedure: pair(
    "procedure",
    "held",
    "transfer as a procedure, against an interactive transaction",
    { 1: 0.9, 16: 2.5, 64: 4.5 },
  ),
  function: pair("procedure", "procedure", "transfer as a procedure, against PL/pgSQL", {
    16: 1.1,
    64: 2,
  }),
  functionHot: pair(
    "procedureHot",
    "procedureHot",
    "transfer as a procedure, ten hot accounts, against PL/pgSQL",
    { 64: 4 },
  ),
  kysely: same("kysely", "transfer through Kysely", { 64: 1 }),
  rows1000: same("rows1000", "`rows1000`", { 1: 0.55, 16: 0.9 }),
  page: same("page", "`page`", { 16: 1, 64: 1.5 }),
  ormInsert: same("ormInsert", "`ormInsert`", { 16: 1.1, 64: 2 }),
  insert: same("insert"),
  read: same("read", "`read`", { 1: 0.3, 16: 1.2 }),
  batch: same("batch", "`batch`, against PL/pgSQL"),
  held: pair("held", "held", "interactive transfer"),
  rows: pair("rows", "held", "interactive transfer with row locks", { 1: 0.3, 16: 0.7, 64: 0.9 }),
  heldHot: pair("heldHot", "heldHot", "interactive transfer, ten hot accounts"),
  rowsHot: pair("rowsHot", "heldHot", "interactive transfer with row locks, ten hot accounts"),
  create: same("create", "create of a parent and its child, with row locks", { 16: 0.6 }),
};
export type Workload = keyof typeof COMPARISONS;
export const WORKLOADS = Object.keys(COMPARISONS) as Workload[];

/**
 * The workloads of a group take turns, and share the measurements of operations that they have in
 * common. Interactive transactions come last, because they turn on async context tracking in
 * Balsa's client.
 */
export const GROUPS: readonly (readonly Workload[])[] = [
  ["read"],
  ["insert"],
  ["ormInsert"],
  ["page"],
  ["rows1000"],
  ["batch"],
  ["procedure", "function"],
  ["functionHot"],
  ["held", "rows"],
  ["heldHot", "rowsHot"],
  ["create"],
  ["kysely"],
];

const SHORT_LIST: readonly Workload[] = [
  "procedure",
  "function",
  "page",
  "ormInsert",
  "read",
  "held",
  "rows",
  "create",
];

export const CONDITIONS = {
  base: "Loopback and the machine's own disk",
  network: "1 ms more per round trip, between the client and the nodes and between nodes",
  disk: "A disk whose sync takes 1 ms",
  large: "A large database",
  leader: "An embedded node that leads, with local session reads",
  follower: "An embedded node that follows, with local session reads",
};
export type Condition = keyof typeof CONDITIONS;

type Targets = { readonly [name in Workload]?: Comparison["targets"] };

const NETWORK_TARGETS: Targets = {
  rows: { 1: 0.7, 16: 0.55, 64: 1 },
  create: { 16: 0.6 },
  read: { 1: 0.7, 16: 0.7, 64: 2 },
  page: { 1: 0.65, 16: 0.6, 64: 1.1 },
};

const EMBEDDED_TARGETS: Targets = {
  read: { 1: 5 },
  page: { 1: 1.2, 16: 1.5 },
  insert: { 1: 0.5 },
};

export function isEmbedded(condition: Condition): boolean {
  return condition === "leader" || condition === "follower";
}

export function defaultWorkloads(condition: Condition): readonly Workload[] {
  if (isEmbedded(condition)) return Object.keys(EMBEDDED_TARGETS) as Workload[];
  return condition === "base" ? WORKLOADS : SHORT_LIST;
}

/** Returns null if the condition has no targets. */
export function targetsOf(workload: Workload, condition: Condition): Comparison["targets"] | null {
  if (isEmbedded(condition)) return EMBEDDED_TARGETS[workload] ?? {};
  if (condition === "network") return NETWORK_TARGETS[workload] ?? {};
  return condition === "base" ? COMPARISONS[workload].targets : null;
}
