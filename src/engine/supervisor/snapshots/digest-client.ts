/**
 * Reads one round of a content check with a file worker (digest-jobs.ts).
 *
 * A snapshot keeps SQLite from resetting the WAL. A file is therefore skipped if a WAL grows too
 * large while it is read, as it is if it exceeds its budget or crashes the process. That ends the
 * round, and the next one begins after this file.
 */

import { CATALOG_ID } from "../../../model/databases.ts";
import type { DigestEvents, DigestScope, RunningDigest } from "../../../ports/snapshot.ts";
import { fileSize } from "../../../std/files.ts";
import { withResolvers } from "../../../std/with-resolvers.ts";
import {
  type RoundFile,
  type RoundProgress,
  unreadContent,
  walBytes,
} from "../../shared/content/round-file.ts";
import { catalogPath } from "../../shared/tables/catalog.ts";
import { checkFile, findingText } from "../children/check-file.ts";
import { Abandoned, type Budget, type ControlledWorker } from "../children/file-worker-client.ts";

export interface DigestParts {
  readonly mainPath: string;
  withWorker<T>(
    use: (worker: ControlledWorker) => Promise<T>,
    budget?: Partial<Budget>,
  ): Promise<T>;
}

const MIB = 1024 * 1024;
/** A large WAL slows reads and fills the disk. */
const WAL_BYTES_MAX = 1024 * MIB;
/** Half the size at which a tenant's writes are refused (quota.ts). */
const TENANT_WAL_BYTES_MAX = 128 * MIB;
const WAL_CHECK_MS = 250;
/** The CPU time that a file may use without progress, in addition to the budget for its size. */
const STALL_MS_MAX = 60_000;
/** Maximum number of problems that the integrity check reports for each file. */
const LINES_MAX = 100;
const CANCELLED = "the check was cancelled";

export class RoundReader implements RunningDigest {
  readonly #parts: DigestParts;
  readonly #events: DigestEvents;
  readonly #mayOpen = withResolvers<void>();
  #worker: ControlledWorker | null = null;
  #isCancelled = false;
  #files: readonly RoundFile[] = [];
  /** Files in service that have no digest. Their integrity check shows whether they are damaged. */
  readonly #unread = new Set<RoundFile>();
  #total = 0;
  #next: number | undefined;

  constructor(parts: DigestParts, scope: DigestScope, events: DigestEvents) {
    this.#parts = parts;
    this.#events = events;
    this.#run(scope).then(
      () => events.ended(null, this.#next),
      (error: Error) => events.ended(error, undefined),
    );
  }

  open(): void {
    this.#mayOpen.resolve();
  }

  cancel(): void {
    this.#isCancelled = true;
    void this.#worker?.kill(CANCELLED);
  }

  async #run({ from, deep }: DigestScope): Promise<void> {
    await this.#withWorker((worker) => this.#digestAll(worker, from), { cpuMs: STALL_MS_MAX });
    const files = this.#files.filter((file) =>
      deep ? this.#covers(file) : this.#unread.has(file),
    );
    if (files.length > 0) await this.#withWorker((worker) => this.#checkAll(worker, files));
  }

  #withWorker(use: (worker: ControlledWorker) => Promise<void>, budget?: Partial<Budget>) {
    return this.#parts.withWorker((worker) => {
      if (this.#isCancelled) throw new Error(CANCELLED);
      this.#worker = worker;
      return use(worker);
    }, budget);
  }

  /** Whether a file is still part of the round, which may have been shortened. */
  #covers({ id }: RoundFile): boolean {
    return this.#next === undefined || id < this.#next;
  }

  async #digestAll(worker: ControlledWorker, from: number): Promise<void> {
    const events = this.#events;
    await worker.run("prepareRound", { path: this.#parts.mainPath, from });
    events.ready();
    await Promise.race([this.#mayOpen.promise, worker.closed]);
    const { at, files, next, total } = await worker.run("openRound", null);
    [this.#files, this.#next, this.#total] = [files, next, total];
    events.opened(at);
    for (const [done, file] of files.entries()) {
      if (!this.#covers(file)) return;
      worker.onProgress = (progress) => {
        const { table, rows, next } = progress as RoundProgress;
        this.#next = next;
        events.progress({ table, rows, filesLeft: total - done });
      };
      const bytes = fileSize(file.path) + walBytes(file);
      const job = worker.attempt("digestFile", file, bytes);
      const content = await this.#watching(worker, files.slice(done), job);
      if (content instanceof Abandoned) return this.#skip(file, content.reason, files[done + 1]);
      events.database(content);
      if (content.digests === null && file.fault === null) this.#unread.add(file);
    }
  }

  #skip(file: RoundFile, reason: string, following: RoundFile | undefined): void {
    this.#events.database(unreadContent(file, "was not read to the end"));
    this.#events.unchecked(file.id, findingText(file.name, { kind: "unchecked", reason }));
    if (following !== undefined) this.#next = following.id;
  }

  /** Runs SQLite's integrity check on the live files, each within its own budget. */
  async #checkAll(worker: ControlledWorker, files: RoundFile[]): Promise<void> {
    const events = this.#events;
    const catalog = { path: catalogPath(this.#parts.mainPath), isLive: true };
    const how = { check: "integrity_check", isLive: true, linesMax: LINES_MAX } as const;
    // Damage in the catalog comes last, because its repair replaces all files and ends the round.
    files.sort((one, other) => Number(one.id === CATALOG_ID) - Number(other.id === CATALOG_ID));
    for (const [done, file] of files.entries()) {
      const { id, name, path, fault } = file;
      events.progress({
        table: `${name} (integrity check)`,
        rows: 0,
        filesLeft: this.#total - done,
      });
      if (fault !== null) events.damaged(file, [`it is quarantined: ${fault}`]);
      const watched = { ...file, walBytesAtStart: walBytes(file) };
      let check = await this.#watching(worker, [watched], checkFile(worker, { path, ...how }));
      if (check.kind === "intact" && this.#unread.has(file))
        check = { kind: "unchecked", reason: "its file is outdated, or could not be read" };
      if (check.kind === "intact") continue;
      // A database may be dropped during the round.
      const isDropped =
        id !== CATALOG_ID &&
        !(await worker.run("readCatalog", catalog)).some((row) => row.id === id);
      if (isDropped) continue;
      if (check.kind === "damaged") events.damaged(file, check.reason.split("\n"));
      else events.unchecked(id, findingText(name, check));
    }
  }

  /** Abandons a job if the WAL of a file whose snapshot the worker holds grows too large. */
  #watching<T>(worker: ControlledWorker, files: readonly RoundFile[], job: Promise<T>): Promise<T> {
    const timer = setInterval(() => {
      for (const file of files) {
        const max = file.isTenant ? TENANT_WAL_BYTES_MAX : WAL_BYTES_MAX;
        if (!this.#covers(file) || walBytes(file) <= Math.max(max, file.walBytesAtStart)) continue;
        worker.abandon(`the WAL of database "${file.name}" grew beyond ${max / MIB} MiB`);
      }
    }, WAL_CHECK_MS);
    return job.finally(() => clearInterval(timer));
  }
}
