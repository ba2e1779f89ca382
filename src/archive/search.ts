/**
 * Finds writes in the archived log by their SQL, table, database and time. It reads backwards, so a
 * recent write costs the same in any archive.
 */

import { databaseNameOf, isStagingName } from "../model/databases.ts";
import { OPTIMIZE_PROCEDURE } from "../model/pragma.ts";
import { foldCase, nameAt, splitStatements, tokenize, wordOf } from "../model/tokenizer.ts";
import type { Entry, LogIndex } from "../raft/entry.ts";
import { nextTurn, performance } from "../std/timers.ts";
import type {
  ArchivedWrite,
  Command,
  LoggedStep,
  SearchArchiveRequest,
  SearchArchiveResponse,
} from "../wire/generated/messages.ts";
import { commitTimeOf, decodeCommand, partCountOf, stepsOfPart } from "../wire/log-codec.ts";
import { parametersText } from "../wire/parameters-text.ts";
import { type BoundStatement, decodeBatch } from "../wire/statement-codec.ts";
import type { Archive, StoredLog } from "./archive.ts";
import { foldersBackwards, manifestIn, oldestCopy } from "./copy-finder.ts";
import { timeOfCopy } from "./coverage.ts";
import { LOG_OBJECT_ENTRIES_MAX } from "./log-object.ts";
import { readUsableLog } from "./log-reader.ts";

export interface WriteQuery extends Omit<SearchArchiveRequest, "limit" | "clusterId"> {
  /** Only later entries are searched. */
  readonly after?: LogIndex;
}

export type SearchEvent =
  | {
      readonly kind: "write";
      readonly write: ArchivedWrite;
      /** All of its statements that match, in the order in which they ran. */
      readonly statements: readonly BoundStatement[];
    }
  /** The archive lacks these entries, so they were not searched. */
  | { readonly kind: "gap"; readonly first: LogIndex; readonly last: LogIndex }
  /** The search has reached the oldest copy of this cluster. */
  | { readonly kind: "beginning"; readonly timeMs: number }
  /** A later search can continue with this value of `before`. */
  | { readonly kind: "position"; readonly before: LogIndex };

/** The text of a write that has replaced a database's content. */
export const REPLACED_SQL = "-- replace the content of the database";
/** The text of a write that has dropped a database. */
export const DROPPED_SQL = "-- drop the database";

const WRITES_MAX = 1_000;
const TEXT_SHOWN = 2_000;
const READ_AHEAD = 16;
const READ_AHEAD_BYTES = 8 * 1024 * 1024;
/** A node searches on its main thread, which must also send heartbeats. */
const TURN_MS = 5;
/** How long one page may take, which is well within a request's usual deadline. */
const PAGE_MS = 2_000;

/** Returns the newest matching writes. A page may be empty although `continueBefore` is set. */
export async function searchPage(
  archive: Archive,
  request: SearchArchiveRequest,
): Promise<SearchArchiveResponse> {
  const [writes, problems]: [ArchivedWrite[], string[]] = [[], []];
  const limit = Math.min(request.limit || WRITES_MAX, WRITES_MAX);
  let endMs: number | undefined;
  for await (const event of findWrites(archive, request)) {
    endMs ??= performance.now() + PAGE_MS;
    if (event.kind === "write") writes.push(event.write);
    else if (event.kind === "beginning") return { writes, problems, beginsMs: event.timeMs };
    else if (event.kind === "gap")
      problems.push(`entries ${event.first} to ${event.last} are missing, and were not searched`);
    else if (writes.length >= limit || performance.now() > endMs)
      return { writes, problems, continueBefore: event.before };
  }
  return { writes, problems };
}

/** Yields the matching writes, newest first. @throws a store error */
export async function* findWrites(
  archive: Archive,
  query: WriteQuery,
): AsyncGenerator<SearchEvent> {
  const { after = 0, sinceMs = 0, untilMs = Number.POSITIVE_INFINITY } = query;
  const matcher = new StatementMatcher(query);
  let before = Math.min(query.before ?? Infinity, (await firstCopyAfter(archive, untilMs)) + 1);
  /** The write whose statements are being read, and how many of its parts are still to come. */
  let open: { readonly found: WriteMatch; parts: number } | null = null;
  let turnEndMs = 0;
  const gap = (below: LogIndex, above: LogIndex): SearchEvent[] => {
    const [first, last] = [Math.max(below, after) + 1, above - 1];
    return first > last ? [] : [{ kind: "gap", first, last }];
  };
  for await (const entries of readBackwards(archive, before)) {
    for (const { index, kind, payload } of entries) {
      if (index >= before) continue;
      if (index < before - 1 && before !== Infinity) {
        yield* gap(index, before);
        open = null;
      }
      if (index <= after && open === null) return;
      before = index;
      if (open !== null) {
        open.found.addSteps(stepsOfPart(payload));
        open.parts -= 1;
      } else if (kind === "command") {
        const command = decodeCommand(payload);
        const timeMs = commitTimeOf(command);
        if (timeMs > 0 && timeMs < sinceMs) return;
        const found = timeMs <= untilMs ? matcher.begin(index, command) : null;
        open = found && { found, parts: partCountOf(command.action) };
      }
      const { write = null, statements = [] } = open?.parts === 0 ? open.found : {};
      if (open?.parts === 0) open = null;
      if (write !== null) yield { kind: "write", write, statements: statements.toReversed() };
      const isTurnOver = performance.now() > turnEndMs;
      if (open === null && (write !== null || isTurnOver)) yield { kind: "position", before };
      if (!isTurnOver) continue;
      await nextTurn();
      turnEndMs = performance.now() + TURN_MS;
    }
  }
  const oldest = await oldestCopy(archive);
  if (oldest === null) throw new Error(`it has no copy of cluster ${archive.cluster} yet`);
  if (before !== Infinity) yield* gap(oldest.index, before);
  yield { kind: "beginning", timeMs: timeOfCopy(oldest) };
}

/** Returns the index of the oldest copy that is later than a log time, or infinity. */
async function firstCopyAfter(archive: Archive, timeMs: number): Promise<LogIndex> {
  let first = Infinity;
  if (timeMs === Infinity) return first;
  for await (const { name, index } of foldersBackwards(archive)) {
    const copy = await manifestIn(archive, name);
    if (copy === null) continue;
    if (copy.timeMs <= timeMs) break;
    first = index;
  }
  return first;
}

/**
 * Yields the entries of each log object in reverse, beginning with the newest object. Objects may
 * overlap. A store lists only forwards, so this lists the log between two base copies at a time.
 */
async function* readBackwards(archive: Archive, before: LogIndex): AsyncGenerator<Entry[]> {
  async function* starts(): AsyncGenerator<LogIndex> {
    for await (const { index } of foldersBackwards(archive)) yield index;
    yield 0;
  }
  let end = Infinity;
  for await (const start of starts()) {
    const ranges: StoredLog[] = [];
    for await (const range of start < before + LOG_OBJECT_ENTRIES_MAX ? archive.logs(start) : []) {
      if (range.last > end) break;
      if (range.first < before) ranges.push(range);
    }
    end = start;
    while (ranges.length > 0) {
      const next: StoredLog[] = [];
      for (
        let bytes = 0;
        ranges.length > 0 && next.length < READ_AHEAD && bytes < READ_AHEAD_BYTES;
      ) {
        next.push(...ranges.splice(-1));
        bytes += next.at(-1)?.bytes ?? 0;
      }
      const objects = await Promise.all(next.map((one) => readUsableLog(archive, new Map(), one)));
      for (const object of objects) if (object !== null) yield object.entries().reverse();
    }
  }
}

/** Statements that were sent together, and the rows that they changed if the log has that. */
interface SentStatements {
  readonly statements: readonly BoundStatement[];
  readonly changes: number | undefined;
}

function sentOf(batch: Uint8Array, changes: number | undefined): SentStatements {
  const { statements, script } = decodeBatch(batch);
  if (!script) return { statements, changes };
  const split = (one: BoundStatement) =>
    splitStatements(one.sql).map(({ text }) => ({ ...one, sql: text }));
  return { statements: statements.flatMap(split), changes };
}

/** Whether a statement can itself delete or overwrite data. Triggers are not considered. */
export function mayLoseData(sql: string): boolean {
  const words = tokenize(sql).flatMap((token) => wordOf(sql, token) ?? []);
  // The search shows a comment for a database that was dropped or replaced.
  if (words.length === 0) return true;
  if (words[0] === "create") return false;
  // The words DELETE and UPDATE also occur in the actions of a new column's foreign key.
  const phrases =
    words[0] === "alter" ? /\bdrop\b/ : /^(drop table|replace)\b|\b(delete|update|replace into)\b/;
  return phrases.test(words.join(" "));
}

/** Whether the log's count of changed rows may include some of this statement's. */
export function mayCountRows(sql: string): boolean {
  const [first] = tokenize(sql);
  return ["insert", "replace", "update", "delete", "with"].includes(wordOf(sql, first) ?? "");
}

/** Collects the matching statements of one write, from its last step to its first. */
class WriteMatch {
  /** Null while no statement has matched. */
  write: ArchivedWrite | null = null;
  readonly statements: BoundStatement[] = [];
  readonly #matcher: StatementMatcher;
  readonly #head: Pick<ArchivedWrite, "index" | "timeMs" | "database" | "user">;
  /** How each savepoint around the current step has ended. */
  readonly #endings: LoggedStep["kind"][] = [];
  /** The most rows that the matching steps can have changed. */
  #rows = 0;
  /** The rows that matching statements are known to have changed, and those that can lose data. */
  readonly #known = { all: 0, lost: 0 };
  /** Whether the statement that is shown can lose data, and the rows of its step. */
  #shown = { mayLose: false, rows: 0 };

  constructor(
    matcher: StatementMatcher,
    head: Pick<ArchivedWrite, "index" | "timeMs" | "database" | "user">,
  ) {
    this.#matcher = matcher;
    this.#head = head;
  }

  /** Adds the steps of a transaction that have taken effect. */
  addSteps(steps: readonly LoggedStep[]): this {
    for (const { kind, batch, failed, changes } of steps.toReversed()) {
      if (kind === "savepoint") this.#endings.pop();
      else if (kind !== "run") this.#endings.push(kind);
      else if (batch.length > 0 && failed === "" && !this.#endings.includes("rollbackTo"))
        this.add(sentOf(batch, changes));
    }
    return this;
  }

  add({ statements, changes }: SentStatements): this {
    const matching = statements.filter((one) => this.#matcher.matches(one));
    const losing = matching.filter(({ sql }) => mayLoseData(sql));
    const first = losing[0] ?? matching[0];
    if (first === undefined) return this;
    const matches = this.statements.push(...matching.toReversed());
    // The log has one count for all of these statements, and none below two.
    const rows = changes ?? 0;
    const counted = (all: readonly BoundStatement[]) =>
      rows === 0 ? 0 : all.filter(({ sql }) => mayCountRows(sql)).length;
    const total = counted(statements);
    if (counted(matching) === total) this.#known.all += rows;
    if (counted(losing) === total) this.#known.lost += rows;
    this.#rows += changes ?? 1;
    const mayLose = losing.length > 0;
    const isLikeliest = mayLose === this.#shown.mayLose ? rows >= this.#shown.rows : mayLose;
    if (isLikeliest) this.#shown = { mayLose, rows };
    this.write = {
      ...(isLikeliest
        ? { ...this.#head, ...this.#matcher.show(first) }
        : (this.write as ArchivedWrite)),
      changes: this.#rows > 1 ? this.#rows : undefined,
      changesMin: this.#shown.mayLose ? this.#known.lost : this.#known.all,
      matches,
    };
    return this;
  }
}

const NO_ARGS = { args: { kind: "positional", values: [] }, wanted: "all" } as const;

class StatementMatcher {
  readonly #query: WriteQuery;
  readonly #words: RegExp | null;
  readonly #table: string | null;

  constructor(query: WriteQuery) {
    this.#query = query;
    this.#words = wholeWords(normalize(query.text ?? ""));
    this.#table = query.table === undefined ? null : foldCase(query.table);
  }

  /** Returns null unless the command changes the data of a database that is searched. */
  begin(index: LogIndex, command: Command): WriteMatch | null {
    const { action, user } = command;
    // New statistics often follow a mistaken DELETE, and would be listed before it.
    if (action.kind === "transaction" && action.procedure === OPTIMIZE_PROCEDURE) return null;
    const change = action.kind === "catalog" ? action.change : undefined;
    const database = change?.name ?? databaseNameOf(command);
    if (isStagingName(database) || database !== (this.#query.database ?? database)) return null;
    const found = new WriteMatch(this, { index, timeMs: commitTimeOf(command), database, user });
    if (action.kind === "transaction") return found.addSteps(action.steps);
    if (action.kind === "batch") {
      const { statements, changes } = sentOf(action.batch, action.changes);
      const ran = statements.filter((_, at) => !action.failed.some((one) => one.index === at));
      return found.add({ statements: ran, changes });
    }
    if (change?.verb !== "drop" && change?.verb !== "replace") return null;
    const sql = change.verb === "drop" ? DROPPED_SQL : REPLACED_SQL;
    return found.add({ statements: [{ ...NO_ARGS, sql }], changes: undefined });
  }

  matches({ sql, args }: BoundStatement): boolean {
    const table = this.#table;
    if (table !== null && sql !== DROPPED_SQL && sql !== REPLACED_SQL) {
      if (!foldCase(sql).includes(table)) return false;
      if (!tokenize(sql).some((token) => nameAt(sql, token) === table)) return false;
    }
    if (this.#words === null || this.#words.test(normalize(sql))) return true;
    return this.#query.parameters === true && this.#words.test(normalize(parametersText(args)));
  }

  show({ sql, args }: BoundStatement): Pick<ArchivedWrite, "sql" | "parameters"> {
    const parameters = this.#query.parameters === true ? cut(parametersText(args)) : "";
    return { sql: cut(sql.trim()), parameters: parameters || undefined };
  }
}

/** ORMs differ in case, white space and the quotes around names. */
function normalize(text: string): string {
  return text
    .toLowerCase()
    .replace(/["`[\]]/g, "")
    .replace(/\s+/g, " ")
    .trim();
}

/** Matches the text, but not inside a longer word: `delete` does not find `deleted_at`. */
function wholeWords(text: string): RegExp | null {
  if (text === "") return null;
  const [start, end] = [/^\w/, /\w$/].map((edge) => (edge.test(text) ? "\\b" : ""));
  return new RegExp(`${start}${text.replace(/\W/g, "\\$&")}${end}`);
}

function cut(text: string): string {
  return text.length > TEXT_SHOWN
    ? `${text.slice(0, TEXT_SHOWN).replace(/[\uD800-\uDBFF]$/, "")}…`
    : text;
}
