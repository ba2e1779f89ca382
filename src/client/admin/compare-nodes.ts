/**
 * Runs a content check now, and collects each node's table digests. The nodes compare and repair
 * their databases themselves (node/repair/content-check.ts); the tables only show what differs.
 */

import { CATALOG_ID } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import { backoffMs } from "../../std/backoff.ts";
import { sleep } from "../../std/timers.ts";
import type {
  BeginCheckResponse,
  CheckResultResponse,
  TableDigest,
} from "../../wire/generated/messages.ts";
import type { ClusterAdmin } from "./cluster-admin.ts";
import { ProgressDeadline, statusOfNode } from "./progress-deadline.ts";
import type { NodeRoute } from "./survey.ts";

export interface ReadContentsOptions {
  /** Time limit for waiting while no node is reading or catching up, in milliseconds. */
  readonly deadlineMs: number;
  /** Whether to also check each database file for corruption. Default false. */
  readonly deep?: boolean;
  readonly signal?: AbortSignal;
  /** Called with the state of each node that is still reading, at least once per second. */
  onProgress?(node: number, result: CheckResultResponse): void;
}

export interface NodeContent {
  readonly node: number;
  /** The first round has read the content as of this log index. */
  readonly index: number;
  readonly tables: TableDigest[];
  /** One line for each problem in a file. */
  readonly damage: string[];
  /** One line for each database whose check could not be completed. */
  readonly unchecked: string[];
}

type Admin = Pick<ClusterAdmin, "routes" | "beginCheck" | "checkResult" | "status">;

/** Maximum attempts for a round. A node skips one after an election, or if it is very busy. */
const ATTEMPTS_MAX = 3;
const POLL_MS = 20;
const POLL_MS_MAX = 1_000;

/** Checks all databases. @throws BalsaError naming the node that could not be read */
export async function readContents(
  admin: Admin,
  options: ReadContentsOptions,
): Promise<NodeContent[]> {
  const routes = new Map<number, NodeRoute>();
  for (const [node, route] of await admin.routes()) {
    if (typeof route === "string") throw notCompared(node, new BalsaError("UNAVAILABLE", route));
    routes.set(node, route);
  }
  const contents = new Map<number, NodeContent>();
  for (let from = CATALOG_ID, attempt = 1; Number.isFinite(from); ) {
    const round = await admin.beginCheck({ from, deep: options.deep ?? false });
    const results = await awaitResults(admin, routes, round, options);
    const skipped = [...results].find(([, { state }]) => state === "skipped");
    if (skipped !== undefined) {
      if ((await awaitLongWrites(admin, options)) || attempt++ < ATTEMPTS_MAX) continue;
      throw notCompared(skipped[0], new BalsaError("UNAVAILABLE", skipped[1].reason));
    }
    // A node can end its round early. The next round then covers the remaining databases again.
    from = Math.min(...[...results.values()].map(({ next }) => next ?? Number.POSITIVE_INFINITY));
    attempt = 1;
    for (const [node, { tables, damage, unchecked }] of results) {
      const empty = { node, index: round.index - 1, tables: [], damage: [], unchecked: [] };
      const content: NodeContent = contents.get(node) ?? empty;
      contents.set(node, content);
      for (const table of tables) if (table.database < from) content.tables.push(table);
      content.damage.push(...damage);
      content.unchecked.push(...unchecked);
    }
  }
  return [...contents.values()].sort((one, other) => one.node - other.node);
}

/** Waits while a node is applying a long write, and so skips rounds. @returns whether any was */
async function awaitLongWrites(admin: Admin, { signal }: ReadContentsOptions): Promise<boolean> {
  for (let polls = 0; ; polls += 1) {
    signal?.throwIfAborted();
    const { nodes } = await admin.status();
    if (nodes.every(({ status }) => status?.longWrite === undefined)) return polls > 0;
    await sleep(backoffMs(POLL_MS, polls, POLL_MS_MAX));
  }
}

/**
 * Polls the nodes until all of them are done, or one has skipped the round and none is reading.
 * A node reads only two rounds at a time, so an earlier retry could be refused.
 */
async function awaitResults(
  admin: Admin,
  routes: ReadonlyMap<number, NodeRoute>,
  round: BeginCheckResponse,
  { deadlineMs, signal, onProgress }: ReadContentsOptions,
): Promise<Map<number, CheckResultResponse>> {
  const results = new Map<number, CheckResultResponse>();
  const deadline = new ProgressDeadline(deadlineMs);
  const poll = async ([node, route]: [number, NodeRoute]) => {
    if (results.get(node)?.state === "done") return;
    const result = await admin.checkResult(route, round).catch((error: unknown) => {
      throw error instanceof BalsaError ? notCompared(node, error) : error;
    });
    results.set(node, result);
    if (result.state !== "reading") return;
    deadline.renew();
    onProgress?.(node, result);
  };
  for (let polls = 0; ; polls += 1) {
    signal?.throwIfAborted();
    await Promise.all([...routes].map(poll));
    const pending = [...results].filter(([, { state }]) => state !== "done");
    const states = new Set(pending.map(([, { state }]) => state));
    if (states.size === 0 || (states.has("skipped") && !states.has("reading"))) return results;
    if (deadline.hasPassed) {
      // A node that has not reached the round may be catching up.
      const cluster = await admin.status();
      const behind = pending
        .flatMap(([node]) => statusOfNode(cluster, node) ?? [])
        .filter(({ appliedIndex }) => appliedIndex < round.index);
      if (behind.some(({ longWrite }) => longWrite !== undefined)) deadline.renew();
      else if (behind.length > 0) {
        const applied = behind.reduce((sum, { appliedIndex }) => sum + appliedIndex, 0);
        deadline.observe(applied, behind.map(({ copying }) => copying).find(Boolean));
      }
    }
    if (deadline.hasPassed) {
      const lines = pending.map(
        ([node, { reason }]) => `node ${node} cannot be compared: ${reason}`,
      );
      throw new BalsaError("DEADLINE_EXCEEDED", lines.join("; "));
    }
    await sleep(backoffMs(POLL_MS, polls / 2, POLL_MS_MAX));
  }
}

function notCompared(node: number, cause: BalsaError): BalsaError {
  return new BalsaError(cause.code, `node ${node} cannot be compared: ${cause.message}`, { cause });
}

export interface ComparedTable {
  readonly name: string;
  readonly same: boolean;
  /** `hash` is null if the node does not have the table. */
  readonly nodes: readonly { id: number; name: string; rows: number; hash: string | null }[];
  /** IDs of the nodes that differ from the majority. Empty if there is no majority. */
  readonly odd: readonly number[];
}

/** Reports for each table whether all nodes have the same rows. */
export function compareContents(contents: readonly NodeContent[]): ComparedTable[] {
  const byName = contents.map(({ tables }) => new Map(tables.map((table) => [table.name, table])));
  const names = [...new Set(byName.flatMap((tables) => [...tables.keys()]))];
  return names.map((name) => {
    const nodes = contents.map(({ node: id }, at) => {
      const found = byName[at]?.get(name);
      return { id, name, rows: found?.rows ?? 0, hash: found?.hash ?? null };
    });
    const counts = new Map<string | null, number>();
    for (const { hash } of nodes) counts.set(hash, (counts.get(hash) ?? 0) + 1);
    const majority = [...counts].find(([, count]) => count * 2 > nodes.length)?.[0];
    const odd = majority === undefined ? [] : nodes.filter(({ hash }) => hash !== majority);
    return { name, same: counts.size <= 1, nodes, odd: odd.map(({ id }) => id) };
  });
}

/** Describes in one line how a table differs between the nodes. */
export function differenceText({ name, nodes, odd }: ComparedTable): string {
  const where = odd.length === 0 ? "" : ` on node ${odd.join(", ")}`;
  const each = nodes.map(({ id, rows, hash }) => {
    if (hash === null) return `node ${id}: none`;
    if (hash.startsWith("unreadable")) return `node ${id}: ${hash}`;
    return `node ${id}: ${rows} rows, ${hash.slice(0, 12)}`;
  });
  return `${name} differs${where}: ${each.join("; ")}`;
}
