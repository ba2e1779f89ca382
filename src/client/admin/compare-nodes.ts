/**
 * Compares the content of all nodes at one log index, table by table. Each node reads its own file. A transaction on the
 * leader blocks writes only until every node has a snapshot.
 */

import { CATALOG } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import { connect, Database } from "../database.ts";
import { Databases } from "../databases.ts";
import type { SecurityOptions } from "../options.ts";
import type { Transaction } from "../transaction/transaction.ts";
import { ClusterAdmin } from "./cluster-admin.ts";
import { ContentDigest, type NodeContent, type TableDigest } from "./content-digest.ts";
import { ofOneCluster } from "./status.ts";
import { routeTo, untilRelayed } from "./survey.ts";

export interface ReadContentsOptions extends SecurityOptions {
  readonly endpoints: readonly string[];
  /** Timeout for finding the leader and for receiving data from a node, in milliseconds. */
  readonly silenceMs: number;
  /** Also check each database file for corruption. Default false. */
  readonly deep?: boolean;
  readonly signal?: AbortSignal;
  /** Called after each table, and once per second while a table is being read. */
  readonly onProgress?: (progress: ReadProgress) => void;
}

export interface ReadProgress {
  readonly node: number;
  /** The table that the node is reading, and the number of rows read so far. */
  readonly table: string;
  readonly rows: number;
  /** Number of tables read so far across all nodes, and the estimated total. */
  readonly done: number;
  readonly total: number;
}

/** Maximum time for which writes are blocked. */
const HOLD_MS_MAX = 2_000;
/** Maximum wait for the number of tables, which only the progress needs. */
const COUNT_MS_MAX = 1_000;
/** Maximum attempts to take all snapshots at the same log index. An election or membership change can make an attempt fail. */
const ATTEMPTS_MAX = 3;

/**
 * Reads the digests of all members: those of main first, and then those of the named databases, a few in each round.
 *
 * @returns the tables of all rounds, with the log index of the first
 * @throws BalsaError naming the node that could not be read
 */
export async function readContents(options: ReadContentsOptions): Promise<NodeContent[]> {
  let contents = await readRound(options, undefined);
  for (let from = nextRound(contents); from !== undefined; from = nextRound(contents)) {
    const round = await readRound(options, from);
    contents = contents.map(({ node, index, tables, damage, unchecked }) => {
      const more = round.find((content) => content.node === node);
      if (more === undefined) throw new Error(`node ${node} is no longer a member; try again`);
      const all = { tables: [...tables, ...more.tables], damage: [...damage, ...more.damage] };
      return { node, index, ...all, unchecked: [...unchecked, ...more.unchecked], next: more.next };
    });
  }
  return contents;
}

/** Nodes name different rounds only if their catalogs differ. The lowest skips no database. */
function nextRound(contents: readonly NodeContent[]): number | undefined {
  const rounds = contents.flatMap(({ next }) => next ?? []);
  return rounds.length === 0 ? undefined : Math.min(...rounds);
}

/** Reads one round on all members at the same log index. */
async function readRound(
  options: ReadContentsOptions,
  from: number | undefined,
): Promise<NodeContent[]> {
  const { endpoints, signal, deep = false, silenceMs, onProgress, tls, token } = options;
  const security = { tls, token };
  const leader = { endpoints, ...security, deadlineMs: silenceMs };
  const admin = new ClusterAdmin(leader);
  const db = connect(leader);
  try {
    for (let attempt = 1; ; attempt += 1) {
      const { members } = await admin.leader();
      const answers = ofOneCluster((await admin.status()).nodes, endpoints);
      const nodes = members.map((member) => {
        return new NamedDigest(
          () =>
            new ContentDigest({ ...routeTo(answers, member), ...security, deep, from, silenceMs }),
          member.id,
        );
      });
      const cancel = () => {
        for (const node of nodes) node.cancel();
      };
      signal?.addEventListener("abort", cancel, { once: true });
      try {
        if (signal?.aborted === true) cancel();
        // Prepare the nodes first, because this can be slow and must not block writes.
        await Promise.all(nodes.map((node) => node.prepare()));
        if (onProgress !== undefined) await reportProgress(db, nodes, onProgress);
        const indexes = await openAtOnce(db, nodes);
        if (new Set(indexes).size === 1) {
          return await Promise.all(nodes.map((node) => node.of(node.digest.content)));
        }
        const all = indexes.map((index, at) => `node ${members[at]?.id} at ${index}`).join(", ");
        if (attempt < ATTEMPTS_MAX) continue;
        throw new Error(`the nodes could not be read at the same log index (${all}); try again`);
      } finally {
        signal?.removeEventListener("abort", cancel);
        cancel();
      }
    }
  } finally {
    admin.close();
    await db.close({ deadlineMs: 0 });
  }
}

/** Adds the node's id to its errors. */
class NamedDigest {
  digest: ContentDigest;
  readonly id: number;
  readonly #start: () => ContentDigest;
  #isCancelled = false;

  constructor(start: () => ContentDigest, id: number) {
    this.#start = start;
    this.digest = start();
    this.id = id;
  }

  /** Resolves when the node is ready to take its snapshot. If a node cannot relay the call, a new `digest` replaces it. */
  prepare(): Promise<void> {
    let attempts = 0;
    const ready = () => {
      attempts += 1;
      if (attempts > 1 && !this.#isCancelled) this.digest = this.#start();
      return this.digest.ready;
    };
    return this.of(untilRelayed(ready));
  }

  cancel(): void {
    this.#isCancelled = true;
    this.digest.cancel();
  }

  async of<T>(promise: Promise<T>): Promise<T> {
    try {
      return await promise;
    } catch (error) {
      if (!(error instanceof BalsaError) || error.code === "CANCELLED") throw error;
      const { code, message } = error;
      throw new BalsaError(code, `node ${this.id} cannot be compared: ${message}`, {
        cause: error,
      });
    }
  }
}

/** Opens a snapshot on each node while a transaction blocks writes. @returns their log indexes */
async function openAtOnce(db: Database, nodes: readonly NamedDigest[]): Promise<number[]> {
  // The catalog is always in service. It runs no SQL, but an empty nested transaction reaches the leader too.
  const [client, call] = Databases.partsOf(db.databases);
  const catalog = new Database(client, { ...call, writeOptions: { database: CATALOG } });
  const hold = async (tx: Transaction) => {
    await tx.transaction(async () => {});
    const { served } = tx;
    for (const { digest } of nodes) digest.open();
    const indexes = await Promise.all(nodes.map((node) => node.of(node.digest.opened)));
    // Fails if the transaction ended too early.
    await tx.transaction(async () => {});
    if (tx.served === served) return indexes;
    // The transaction was replayed, so other writes may have run between the snapshots.
    const message = "the leader was lost while the nodes opened their snapshots: try again";
    throw new BalsaError("TRANSACTION_ABORTED", message);
  };
  return catalog.transaction(hold, { locking: "pessimistic", idleMs: HOLD_MS_MAX });
}

async function reportProgress(
  db: Database,
  nodes: readonly NamedDigest[],
  onProgress: (progress: ReadProgress) => void,
): Promise<void> {
  const count = db
    .with({ deadlineMs: COUNT_MS_MAX })
    .prepare<{ n: number }>("SELECT count(*) AS n FROM sqlite_schema WHERE type = 'table'");
  // The schema counts as a table. If it is corrupt, the comparison reports that.
  const tables = 1 + ((await count.get().catch(() => undefined))?.n ?? 0);
  let done = 0;
  for (const { digest, id: node } of nodes) {
    digest.onProgress = (table, rows) => {
      onProgress({ node, table, rows, done, total: Math.max(done, tables * nodes.length) });
    };
    digest.onTable = (table, rows) => {
      done += 1;
      digest.onProgress(table, rows);
    };
  }
}

export interface ComparedTable {
  readonly name: string;
  readonly same: boolean;
  /** `hash` is null if the node does not have the table. */
  readonly nodes: readonly (Omit<TableDigest, "hash"> & { id: number; hash: string | null })[];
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
