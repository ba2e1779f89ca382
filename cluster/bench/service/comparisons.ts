/** The rows of the service benchmark's tables, and the conditions under which they are measured. */

import type { Operation } from "./workloads.ts";

export interface Comparison {
  readonly title: string;
  readonly balsa: Operation;
  readonly postgres: Operation;
}

function pair(balsa: Operation, postgres: Operation, title: string): Comparison {
  return { title, balsa, postgres };
}

function same(name: Operation, title = `\`${name}\``): Comparison {
  return pair(name, name, title);
}

export const COMPARISONS = {
  procedure: pair(
    "procedure",
    "held",
    "transfer as a procedure, against an interactive transaction",
  ),
  function: pair("procedure", "procedure", "transfer as a procedure, against PL/pgSQL"),
  functionHot: pair(
    "procedureHot",
    "procedureHot",
    "transfer as a procedure, ten hot accounts, against PL/pgSQL",
  ),
  kysely: same("kysely", "transfer through Kysely"),
  rows1000: same("rows1000"),
  page: same("page"),
  ormInsert: same("ormInsert"),
  insert: same("insert"),
  read: same("read"),
  batch: same("batch", "`batch`, against PL/pgSQL"),
  held: pair("held", "held", "interactive transfer"),
  rows: pair("rows", "held", "interactive transfer with row locks"),
  heldHot: pair("heldHot", "heldHot", "interactive transfer, ten hot accounts"),
  rowsHot: pair("rowsHot", "heldHot", "interactive transfer with row locks, ten hot accounts"),
  create: same("create", "create of a parent and its child, with row locks"),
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

export function isEmbedded(condition: Condition): boolean {
  return condition === "leader" || condition === "follower";
}

export function defaultWorkloads(condition: Condition): readonly Workload[] {
  if (isEmbedded(condition)) return ["read", "page", "insert"];
  return condition === "base" ? WORKLOADS : SHORT_LIST;
}
