/**
 * Manages a node's snapshot files: the copies that it serves to other nodes, and the snapshot that
 * it is fetching.
 *
 * Child processes copy and check entire files, while this class reads and writes individual chunks.
 */

import { createHash, randomUUID } from "node:crypto";
import { constants, createReadStream } from "node:fs";
import { type FileHandle, open, readFile, rm, stat, writeFile } from "node:fs/promises";
import type { Logger } from "../../../ports/environment.ts";
import type {
  Compacted,
  Compactor,
  Completion,
  ContentReader,
  CopyCheck,
  CopyChecker,
  DamagedDatabase,
  DamageReporter,
  DatabaseChecker,
  DigestEvents,
  DigestScope,
  IncomingSnapshot,
  OutgoingSnapshot,
  RefreshedCopy,
  RunningDigest,
  SnapshotFiles,
  SnapshotManifest,
} from "../../../ports/snapshot.ts";
import type { EntryId, LogIndex } from "../../../raft/entry.ts";
import { fileSize, PRIVATE_FILE, syncPath, writeFully } from "../../../std/files.ts";
import { Semaphore } from "../../../std/semaphore.ts";
import type { CopyRequest } from "../../shared/copies/copy-databases.ts";
import { requireSpace } from "../../shared/data-dir/copy-space.ts";
import { type ApartFile, apartDirectory, holesIn, listApart } from "../../shared/data-dir/pack.ts";
import type { SnapshotDirectory } from "../../shared/data-dir/snapshot-directory.ts";
import { databasePath, idOfFile } from "../../shared/tables/catalog.ts";
import type { JobInput, JobName, JobResult } from "../../worker/file-jobs.ts";
import { checkFile } from "../children/check-file.ts";
import type { ChildEvents } from "../children/child-process.ts";
import type { ChildSupply } from "../children/child-supply.ts";
import { type Budget, ProcessFileWorker } from "../children/file-worker-client.ts";
import { compactAll } from "../children/vacuum-files.ts";
import { checkCopy, checkSnapshot } from "./check-pack.ts";
import { copyAsImage, copyForOffer } from "./copy-steps.ts";
import { type DigestParts, RoundReader } from "./digest-client.ts";

export interface SnapshotFilesOptions {
  readonly directory: SnapshotDirectory;
  readonly supply: ChildSupply;
  readonly logger: Logger;
  /** How long an unused copy is kept, so that an interrupted transfer can resume. */
  readonly keepMs: number;
  /** Returns the size of this node's databases. */
  databaseBytes(): number;
  /** See `Engine.allowChecksums`. */
  allowsChecksums?(): boolean;
}

/** Maximum number of copies in use. Each one is as large as the database. */
const COPIES_MAX = 2;
/** The time limit for a job is an hour, plus a second for each megabyte. */
const JOB_MS = 3_600_000;
const JOB_BYTES_PER_MS = 1_000;
/** How long a copy awaits its next refresh. Its refresher's pin makes the database's WAL grow. */
const RESERVATION_MS = 15_000;
/** An idle refresher is stopped once the WAL has grown by this much. */
const WAL_GROWTH_BYTES_MAX = 256 * 1024 * 1024;
const WAL_CHECK_MS = 250;
/** How long a worker waits for the next copy of a database, as in an export of all of them. */
const COPIER_IDLE_MS = 2_000;
/** A fetched file is synced in steps, because one large sync would delay those of the log. */
const UNSYNCED_BYTES_MAX = 16 * 1024 * 1024;
/**
 * Below this size, it is not worth copying the local database to avoid transferring identical
 * pages.
 */
const SEED_BYTES_MIN = 1024 * 1024;

interface Refresher {
  readonly worker: ProcessFileWorker;
  walBytesMax?: number;
  walCheck?: NodeJS.Timeout;
}

interface Copy {
  /** The database in the copy, or null for a pack of all databases. */
  readonly database: string | number | null;
  manifest: SnapshotManifest;
  readonly path: string;
  readonly file: FileHandle;
  readonly apart: readonly ApartFile[];
  users: number;
  /**
   * True if the copy must not be offered again: it is for a move, or the database has been
   * replaced since, possibly because it contained incorrect data.
   */
  isStale: boolean;
  /** Whether its last user is about to refresh it. */
  isReserved: boolean;
  /** The worker that refreshes the copy. It keeps the database pinned between its jobs. */
  refresher: Refresher | null;
  expiry: NodeJS.Timeout | null;
}

export class ProcessSnapshotFiles
  implements SnapshotFiles, ContentReader, Compactor, CopyChecker, DamageReporter, DatabaseChecker
{
  readonly #options: SnapshotFilesOptions;
  readonly #copies = new Set<Copy>();
  /** The copies that are being written, with their paths. */
  readonly #making = new Map<Copy["database"], { path: string; copy: Promise<Copy> }>();
  readonly #tasks = new Set<ProcessFileWorker>();
  readonly #forks = new Semaphore(COPIES_MAX);
  /** The idle worker that made the last copy of a database. It is one of the tasks. */
  #copier: { readonly worker: ProcessFileWorker; readonly expiry: NodeJS.Timeout } | null = null;
  #digests = 0;
  #idle: (() => void)[] = [];
  #incoming: IncomingFile | null = null;
  #begun: string | null = null;
  #copyNumber = 0;
  #repairFile: Promise<FileHandle | null> = Promise.resolve(null);
  /** Serializes calls to `receive`, because they use the same file. */
  #receiving: Promise<unknown> = Promise.resolve();
  #isCompacting = false;
  #suspended = false;
  #closed = false;
  #onDamage: (database: DamagedDatabase) => void = () => {};

  constructor(options: SnapshotFilesOptions) {
    this.#options = options;
  }

  onDamage(listener: (database: DamagedDatabase) => void): void {
    this.#onDamage = listener;
  }

  get copying(): string | null {
    if (this.#making.size > 0) return "making a copy";
    if ([...this.#tasks].some((worker) => worker !== this.#copier?.worker))
      return this.#isCompacting ? "compacting" : "checking a copy";
    return [...this.#copies].some(({ users }) => users > 0) ? "sending a copy" : null;
  }

  // --- copies for other nodes --------------------------------------------------------------------

  offer(atLeast: LogIndex, id: string | null, done: Completion<OutgoingSnapshot>): void {
    notify(this.#offer(atLeast, id, null), done);
  }

  offerOne(
    atLeast: LogIndex,
    database: string,
    done: Completion<OutgoingSnapshot>,
    isExact = false,
  ): void {
    notify(this.#offer(atLeast, null, database, isExact), done);
  }

  async #offer(
    atLeast: LogIndex,
    id: string | null,
    database: Copy["database"],
    isExact = false,
  ): Promise<OutgoingSnapshot> {
    const current = [...this.#copies].filter(
      (copy) => !isExact && !copy.isStale && copy.database === database,
    );
    for (const copy of current) {
      // Prefer the copy that the receiver has already partially fetched.
      if (copy.manifest.id === id && copy.manifest.index >= atLeast) return this.#use(copy);
    }
    for (const copy of current) if (copy.manifest.index >= atLeast) return this.#use(copy);
    const [other] = this.#making.values();
    const inUse = [...this.#copies].filter(({ users }) => users > 0).length + this.#making.size;
    if (other === undefined || (inUse < COPIES_MAX && !this.#making.has(database))) {
      // A small copy need not wait for a large one, if the disk has room for the rest of that too.
      const reservedBytes = other ? this.#options.databaseBytes() - fileSize(other.path) : 0;
      const path = this.#options.directory.outgoing(++this.#copyNumber);
      const copy = this.#make({
        database,
        to: path,
        isExact,
        reservedBytes: Math.max(0, reservedBytes),
      });
      this.#making.set(database, { path, copy });
      try {
        return this.#use(await copy);
      } catch (error) {
        if (other === undefined) throw error;
      } finally {
        this.#making.delete(database);
      }
    }
    // Each earlier request makes at most one copy, so this recursion ends.
    await other.copy.catch(() => undefined);
    return this.#offer(atLeast, id, database, isExact);
  }

  async copyTo(database: string, to: string): Promise<boolean> {
    const request = { path: this.#options.directory.database, database, to };
    await this.#forks.acquire();
    return this.#withWorker((worker) => copyAsImage(worker, request)).finally(() =>
      this.#forks.release(),
    );
  }

  refresh(id: string, database: string, done: Completion<RefreshedCopy>): void {
    notify(this.#refresh(id, database), done);
  }

  async #refresh(id: string, database: string): Promise<RefreshedCopy> {
    const copy = [...this.#copies].find((it) => it.manifest.id === id && it.database === database);
    if (copy === undefined || copy.users > 0) throw new Error("the copy is gone or in use");
    copy.isStale = true;
    copy.manifest = { ...copy.manifest, id: randomUUID(), chunks: [], digest: "" };
    const { directory, logger } = this.#options;
    const offer = this.#use(copy);
    try {
      copy.refresher ??= { worker: this.#startWorker() };
      const { refresher } = copy;
      clearInterval(refresher.walCheck);
      const request = { path: directory.database, database, copy: copy.path };
      const { changes, wal, ...state } = await refresher.worker.run("refreshCopy", request);
      refresher.walBytesMax ??= fileSize(wal) + WAL_GROWTH_BYTES_MAX;
      const { walBytesMax } = refresher;
      const check = () => {
        try {
          if (fileSize(wal) <= walBytesMax) return;
        } catch {
          // A WAL of unknown size is not kept pinned either.
        }
        void stopRefresher(copy);
      };
      refresher.walCheck = setInterval(check, WAL_CHECK_MS).unref();
      return { ...offer, manifest: { ...copy.manifest, ...state }, changes };
    } catch (error) {
      logger.warn({ database, error: (error as Error).message }, "cannot refresh a copy");
      offer.release();
      await this.#drop(copy);
      throw error;
    }
  }

  offerChecked(id: number, done: Completion<OutgoingSnapshot>): void {
    notify(this.#offerChecked(id), done);
  }

  /** An earlier copy is never reused, because the database may have been repaired since. */
  async #offerChecked(id: number): Promise<OutgoingSnapshot> {
    for (const copy of this.#copies) if (copy.database === id) copy.isStale = true;
    const offer = await this.#offer(0, null, id);
    const { path = "" } = [...this.#copies].find((copy) => copy.manifest === offer.manifest) ?? {};
    try {
      const damage = offer.manifest.problem ?? (await this.#damageIn(path));
      if (damage === null) return offer;
      this.#onDamage({ id, name: "", reason: damage });
      throw new Error(`its copy is unusable too: ${damage}`);
    } catch (error) {
      offer.release();
      throw error;
    }
  }

  checkDatabase(id: number, done: (error: Error | null) => void): void {
    const checked = this.#damageIn(databasePath(this.#options.directory.database, id));
    notify(checked, (error, damage) => done(damage === null ? error : new Error(damage)));
  }

  /** A file that is too costly to check counts as intact. */
  async #damageIn(path: string): Promise<string | null> {
    const check = await this.#withWorker((worker) =>
      checkFile(worker, { path, check: "integrity_check", isLive: true }),
    );
    return check.kind === "damaged" ? check.reason : null;
  }

  checkCopy(id: string, done: Completion<CopyCheck>): void {
    notify(this.#checkCopy(id), done);
  }

  async #checkCopy(id: string): Promise<CopyCheck> {
    const copy = [...this.#copies].find(({ manifest }) => manifest.id === id);
    if (copy === undefined) throw new Error("the copy of the database was removed");
    // The damage in a stale copy says nothing about the files that have replaced its source.
    const onDamage = (found: DamagedDatabase) => copy.isStale || this.#onDamage(found);
    return this.#withWorker((worker) => checkCopy(worker, copy.path, onDamage));
  }

  #use(copy: Copy): OutgoingSnapshot {
    copy.users += 1;
    if (copy.expiry !== null) clearTimeout(copy.expiry);
    copy.expiry = null;
    let released = false;
    return {
      manifest: copy.manifest,
      read: (offset, bytes, done) => notify(readCopy(copy, offset, bytes), done),
      release: (reserve = false) => {
        if (released) return;
        released = true;
        copy.users -= 1;
        if (copy.users === 0) this.#expire(copy, reserve);
      },
    };
  }

  /** Schedules the removal of an unused copy, after a reservation if it has one. */
  #expire(copy: Copy, isReserved: boolean): void {
    copy.isReserved = isReserved;
    if (isReserved) {
      copy.expiry = setTimeout(() => this.#expire(copy, false), RESERVATION_MS).unref();
      return;
    }
    void stopRefresher(copy);
    const keepMs = typeof copy.database === "number" ? 0 : this.#options.keepMs;
    copy.expiry = setTimeout(() => void this.#drop(copy), keepMs).unref();
  }

  async #make(wanted: Omit<CopyRequest, "path">): Promise<Copy> {
    const { database, to: path } = wanted;
    const { directory, logger } = this.#options;
    for (const copy of [...this.#copies]) if (!copy.isReserved) await this.#drop(copy);
    if (this.#copies.size >= COPIES_MAX) await this.#dropUnused();
    if (this.#copies.size >= COPIES_MAX) throw new Error("too many snapshots are being fetched");
    await directory.create();
    const startedAtMs = performance.now();
    try {
      const isForOldNode = this.#options.allowsChecksums?.() === false;
      const request = { ...wanted, path: directory.database, isForOldNode };
      const make = (worker: ProcessFileWorker) => copyForOffer(worker, request);
      const manifest = await (typeof database === "string"
        ? this.#withCopier(make)
        : this.#withWorker(make));
      const file = await open(path, "r");
      const copy: Copy = {
        database,
        manifest,
        path,
        file,
        apart: listApart(path),
        users: 0,
        isStale: wanted.isExact === true,
        isReserved: false,
        refresher: null,
        expiry: null,
      };
      this.#copies.add(copy);
      const tookMs = Math.round(performance.now() - startedAtMs);
      const { index, bytes } = manifest;
      logger.info({ index, bytes, tookMs }, "made a copy of the database for another node");
      return copy;
    } catch (error) {
      await removeFiles(path, `${path}.part`, apartDirectory(path));
      throw error;
    }
  }

  /** Makes room for another copy, so that the disk needs space for only one. */
  async #dropUnused(): Promise<void> {
    for (const copy of [...this.#copies]) await this.#drop(copy);
  }

  async #drop(copy: Copy): Promise<void> {
    if (copy.users > 0 || !this.#copies.delete(copy)) return;
    if (copy.expiry !== null) clearTimeout(copy.expiry);
    await stopRefresher(copy);
    await copy.file.close();
    await removeFiles(copy.path, apartDirectory(copy.path));
  }

  // --- fetching a snapshot -----------------------------------------------------------------------

  begun(): string | null {
    return this.#begun;
  }

  /** Reads the manifest of a snapshot that was partially fetched before a restart. */
  async load(): Promise<void> {
    const { directory } = this.#options;
    try {
      const text = await readFile(directory.incomingManifest, "utf8");
      this.#begun = (JSON.parse(text) as SnapshotManifest).id;
    } catch {
      // The manifest is missing or incomplete, but the pages can still be compared.
      this.#begun = null;
    }
  }

  receive(manifest: SnapshotManifest, done: Completion<IncomingSnapshot>): void {
    const receiving = this.#receiving.then(() => this.#receive(manifest));
    this.#receiving = receiving.catch(() => undefined);
    notify(receiving, done);
  }

  async #receive(manifest: SnapshotManifest): Promise<IncomingSnapshot> {
    const { directory } = this.#options;
    this.#incoming?.abandon();
    await directory.create();
    await directory.removeReady();
    await this.#dropUnused();
    const began = await sizeOf(directory.incoming);
    if (began === 0) {
      await requireSpace(this.#options.directory.path, manifest.bytes);
      if ((await sizeOf(directory.database)) >= SEED_BYTES_MIN) await this.#seed();
    }
    await writeFile(directory.incomingManifest, JSON.stringify(manifest), { mode: PRIVATE_FILE });
    this.#begun = manifest.id;
    const file = await open(directory.incoming, constants.O_RDWR | constants.O_CREAT, PRIVATE_FILE);
    const incoming = new IncomingFile(file, manifest, {
      check: () => this.#check(manifest),
      ended: () => {
        if (this.#incoming === incoming) this.#incoming = null;
      },
    });
    this.#incoming = incoming;
    return incoming;
  }

  /**
   * Each copy has its own path, so that a writer never installs a later, incomplete one in its
   * place. The previous file moves to that path, so that its pages are not transferred again.
   */
  receiveDatabase(manifest: SnapshotManifest, done: Completion<IncomingSnapshot>): string {
    const path = this.#options.directory.repair(++this.#copyNumber);
    const opening = this.#openRepair(manifest, path, this.#repairFile);
    this.#repairFile = opening.catch(() => null);
    const check = async () => {
      const digest = createHash("sha256");
      for await (const chunk of createReadStream(path)) digest.update(chunk);
      if (digest.digest("hex") === manifest.digest) return syncPath(path);
      // The next attempt would keep a wrong chunk that has the right CRC.
      await removeFiles(path);
      throw new Error("the digest differs");
    };
    notify(
      opening.then((file) => new IncomingFile(file, manifest, { check, ended() {} })),
      done,
    );
    return path;
  }

  async #openRepair(manifest: SnapshotManifest, path: string, earlier: Promise<FileHandle | null>) {
    const { directory } = this.#options;
    // This waits for pending writes, which could otherwise change the file after its check.
    await (await earlier)?.close();
    await this.#dropUnused();
    await directory.create();
    await directory.moveRepair(path);
    await requireSpace(directory.path, Math.max(0, manifest.bytes - (await sizeOf(path))));
    return open(path, constants.O_RDWR | constants.O_CREAT, PRIVATE_FILE);
  }

  /**
   * Starts from a copy of this node's own database, so that identical pages are not transferred.
   */
  async #seed(): Promise<void> {
    const { directory, logger } = this.#options;
    try {
      await this.#run("copyAsBase", { path: directory.database, to: directory.incoming });
    } catch (error) {
      logger.warn(
        { error: (error as Error).message },
        "cannot copy this node's database as a base for the snapshot",
      );
      await directory.removeIncoming();
    }
  }

  async #check(manifest: SnapshotManifest): Promise<void> {
    const { directory, logger } = this.#options;
    this.#begun = null;
    try {
      const { incoming, incomingNamed, database } = directory;
      const findings = await this.#withWorker(
        (worker) => checkSnapshot(worker, incoming, manifest, incomingNamed, database),
        { runMsMax: jobMsMax(manifest.bytes) },
      );
      for (const finding of findings) logger.warn({}, `in the received snapshot, ${finding}`);
      await directory.keep(manifest);
    } catch (error) {
      await directory.removeIncoming();
      throw error;
    }
  }

  /**
   * Checks the database before the first writer starts.
   * @returns its last applied entry
   * @throws Error if it is damaged
   */
  inspect(): Promise<EntryId> {
    return this.#run("inspectCatalog", this.#options.directory.database);
  }

  accept(): Promise<void> {
    return this.#run("acceptFiles", this.#options.directory.database);
  }

  compact(done: Completion<Compacted>): { cancel(): void } {
    notify(this.#compact(), done);
    return { cancel: () => this.#stopTasks(() => {}) };
  }

  async #compact(): Promise<Compacted> {
    const { directory } = this.#options;
    await directory.create();
    await this.#dropUnused();
    this.#isCompacting = true;
    const addsChecksums = this.#options.allowsChecksums?.() !== false;
    try {
      return await this.#withWorker((worker) =>
        compactAll(
          worker,
          { mainPath: directory.database, to: directory.compact, addsChecksums },
          this.#onDamage,
        ),
      );
    } finally {
      this.#isCompacting = false;
      await removeFiles(directory.compact);
    }
  }

  // --- comparing ---------------------------------------------------------------------------------

  /** Whether a content digest is currently being computed. */
  get isDigesting(): boolean {
    return this.#digests > 0;
  }

  digest(scope: DigestScope, events: DigestEvents): RunningDigest {
    const withWorker: DigestParts["withWorker"] = (use, budget) => {
      this.#digests += 1;
      // A follower applies no entries until the process is ready, so the spare is used.
      return this.#withWorker(use, budget, true).finally(() => {
        this.#digests -= 1;
      });
    };
    return new RoundReader(
      { mainPath: this.#options.directory.database, withWorker },
      scope,
      events,
    );
  }

  // --- children ----------------------------------------------------------------------------------

  #run<N extends JobName>(name: N, input: JobInput<N>): Promise<JobResult<N>> {
    return this.#withWorker((worker) => worker.run(name, input));
  }

  async #withWorker<T>(
    use: (worker: ProcessFileWorker) => Promise<T>,
    budget: Partial<Budget> = {},
    usesSpare = false,
  ): Promise<T> {
    const worker = this.#startWorker(budget, usesSpare);
    try {
      return await use(worker);
    } finally {
      await worker.kill("its work is done");
    }
  }

  /** Like `#withWorker`, but successive calls share a process, whose start is costly. */
  async #withCopier<T>(use: (worker: ProcessFileWorker) => Promise<T>): Promise<T> {
    const idle = this.#copier;
    this.#copier = null;
    clearTimeout(idle?.expiry);
    const worker = idle?.worker.isClosed === false ? idle.worker : this.#startWorker();
    const end = () => worker.kill("its work is done");
    try {
      const result = await use(worker);
      if (this.#copier === null)
        this.#copier = { worker, expiry: setTimeout(end, COPIER_IDLE_MS).unref() };
      else await end();
      return result;
    } catch (error) {
      await end();
      throw error;
    }
  }

  /** Returns a worker that counts as a task until it has been killed and has exited. */
  #startWorker(budget: Partial<Budget> = {}, usesSpare = false): ProcessFileWorker {
    if (this.#closed) throw new Error("the node is closing");
    if (this.#suspended) throw new Error("the database is being replaced");
    const { supply, databaseBytes } = this.#options;
    const start = (events: ChildEvents) =>
      usesSpare ? supply.take("file-worker", events) : supply.run(events);
    const worker = new ProcessFileWorker(start, { runMsMax: jobMsMax(databaseBytes()), ...budget });
    worker.onDamage = ({ path, reason }) => {
      const id = idOfFile(this.#options.directory.database, path);
      if (id !== null) this.#onDamage({ id, name: "", reason, isPageDamage: true });
    };
    this.#tasks.add(worker);
    void worker.closed.then(() => worker.kill("it is closed")).then(() => this.#forget(worker));
    return worker;
  }

  #forget(child: ProcessFileWorker): void {
    this.#tasks.delete(child);
    if (this.#tasks.size > 0) return;
    for (const idle of this.#idle.splice(0)) idle();
  }

  /**
   * Stops all children and prevents new ones from starting, because the database is about to be
   * replaced.
   */
  suspend(done: () => void): void {
    this.#suspended = true;
    this.#stopTasks(done);
  }

  resume(): void {
    this.forgetCopies();
    this.#suspended = false;
  }

  /** Keeps the existing copies from being offered again. */
  forgetCopies(): void {
    for (const copy of this.#copies) copy.isStale = true;
  }

  #stopTasks(done: () => void): void {
    if (this.#tasks.size === 0) return void setImmediate(done);
    this.#idle.push(done);
    for (const child of this.#tasks) child.kill("the database is being replaced or closed");
  }

  close(done: () => void): void {
    this.#closed = true;
    this.#incoming?.abandon();
    this.#stopTasks(() => {
      const copies = [...this.#copies];
      for (const copy of copies) copy.users = 0;
      Promise.all(copies.map((copy) => this.#drop(copy))).then(done, done);
    });
  }
}

class IncomingFile implements IncomingSnapshot {
  readonly #file: FileHandle;
  readonly #manifest: SnapshotManifest;
  readonly #parts: { check(): Promise<void>; ended(): void };
  #open = true;
  #unsyncedBytes = 0;

  constructor(
    file: FileHandle,
    manifest: SnapshotManifest,
    parts: { check(): Promise<void>; ended(): void },
  ) {
    this.#file = file;
    this.#manifest = manifest;
    this.#parts = parts;
  }

  read(offset: number, bytes: number, done: Completion<Uint8Array>): void {
    notify(readAt(this.#file, offset, bytes), done);
  }

  write(offset: number, bytes: Uint8Array, done: (error: Error | null) => void): void {
    notify(this.#write(offset, bytes), done);
  }

  async #write(offset: number, bytes: Uint8Array): Promise<void> {
    await writeFully(this.#file, bytes, offset);
    this.#unsyncedBytes += bytes.length;
    if (this.#unsyncedBytes < UNSYNCED_BYTES_MAX) return;
    this.#unsyncedBytes = 0;
    await this.#file.datasync();
  }

  finish(done: (error: Error | null) => void): void {
    notify(this.#finish(), done);
  }

  abandon(): void {
    this.#close().catch(() => undefined);
  }

  async #finish(): Promise<void> {
    if (!this.#open) throw new Error("the transfer was abandoned");
    await this.#file.truncate(this.#manifest.bytes);
    await this.#close();
    await this.#parts.check();
  }

  async #close(): Promise<void> {
    if (!this.#open) return;
    this.#open = false;
    this.#parts.ended();
    await this.#file.close();
  }
}

/** Unpins the database. A later refresh compares the whole file again. */
async function stopRefresher(copy: Copy): Promise<void> {
  const { refresher } = copy;
  copy.refresher = null;
  clearInterval(refresher?.walCheck);
  await refresher?.worker.kill("its work is done");
}

function jobMsMax(bytes: number): number {
  return Math.round(JOB_MS + bytes / JOB_BYTES_PER_MS);
}

async function readCopy({ file, apart }: Copy, offset: number, bytes: number): Promise<Uint8Array> {
  const chunk = await readAt(file, offset, bytes);
  for (const { path, position, target } of holesIn(chunk, offset, apart)) {
    const other = await open(path, "r");
    const found = await readAt(other, position, target.length).finally(() => other.close());
    if (found.length < target.length) throw new Error("the copy of the database is truncated");
    target.set(found);
  }
  return chunk;
}

async function readAt(file: FileHandle, offset: number, bytes: number): Promise<Uint8Array> {
  const target = Buffer.allocUnsafe(bytes);
  let filled = 0;
  while (filled < bytes) {
    const { bytesRead } = await file.read(target, filled, bytes - filled, offset + filled);
    if (bytesRead === 0) break;
    filled += bytesRead;
  }
  return target.subarray(0, filled);
}

/** Calls `done` with the result, always asynchronously. */
function notify<T>(
  promise: Promise<T>,
  done: (error: Error | null, value: T | null) => void,
): void {
  promise.then(
    (value) => setImmediate(() => done(null, value)),
    (error: unknown) => {
      const reason = error instanceof Error ? error : new Error(String(error));
      setImmediate(() => done(reason, null));
    },
  );
}

async function sizeOf(path: string): Promise<number> {
  return stat(path).then(
    ({ size }) => size,
    () => 0,
  );
}

/** Removes databases or directories. Deleting a large file would block the event loop. */
async function removeFiles(...paths: readonly string[]): Promise<void> {
  for (const path of paths)
    for (const suffix of ["", "-wal", "-shm", "-journal"])
      await rm(path + suffix, { force: true, recursive: true });
}
