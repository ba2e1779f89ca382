/**
 * An in-process archiving cluster: one state machine writes the log, and several simulated nodes
 * archive it.
 */

import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Archive } from "../../src/archive/archive.ts";
import { Archiver } from "../../src/archive/archiver/archiver.ts";
import type { ArchiverParts } from "../../src/archive/archiver/archiver-parts.ts";
import { KnownArchives } from "../../src/archive/archiver/known-archives.ts";
import { listCopies, type RestoreTarget } from "../../src/archive/coverage.ts";
import { DirectoryStore } from "../../src/archive/directory-store.ts";
import type { ArchiveKey } from "../../src/archive/encryption/archive-keys.ts";
import { EncryptingStore } from "../../src/archive/encryption/encrypting-store.ts";
import { ownEngine } from "../../src/archive/engine-identity.ts";
import {
  type AcceptedRisks,
  type RestoreOptions,
  restoreDatabase,
} from "../../src/archive/restore.ts";
import type {
  FolderPage,
  ListOptions,
  ObjectStore,
  StoredObject,
} from "../../src/archive/store.ts";
import { verifyArchive } from "../../src/archive/verify.ts";
import { readFileContent } from "../../src/engine/shared/content/content-digest.ts";
import { describe, packDatabases } from "../../src/engine/shared/copies/copy-databases.ts";
import { readContents } from "../../src/engine/shared/data-dir/pack.ts";
import { withDatabaseFile } from "../../src/engine/shared/sqlite/database-file.ts";
import {
  Catalog,
  catalogPath,
  imagePath,
  imagesDirectory,
} from "../../src/engine/shared/tables/catalog.ts";
import { checkCopy } from "../../src/engine/supervisor/snapshots/check-pack.ts";
import type { Environment, Logger } from "../../src/ports/environment.ts";
import type { LocalStatus } from "../../src/ports/node-service.ts";
import type { CopyCheck, OutgoingSnapshot } from "../../src/ports/snapshot.ts";
import { encodeCatalogChange, uploadName } from "../../src/wire/catalog-codec.ts";
import type { CatalogChange } from "../../src/wire/generated/messages.ts";
import { encodeUploadRequest, imageName } from "../../src/wire/image-codec.ts";
import { freshPath, TestLeader } from "../engine/support/engine-harness.ts";
import { inlineWorker } from "../engine/support/inline-worker.ts";
import { writeSeed } from "../support/runner/random.ts";

const MIB = 1024 * 1024;
export const CLUSTER = "0123456789abcdef0123456789abcdef";
const START_MS = Date.UTC(2026, 0, 1);
const SETTLE_TURNS_MAX = 20_000;

/** Changes the file of one database in a pack. `change` must keep its size. */
export function changeInPack(pack: string, name: string, change: (path: string) => void): void {
  const part = readContents(pack).databases.find((one) => one.name === name);
  if (part === undefined) throw new Error(`the pack has no database "${name}"`);
  const [bytes, file] = [readFileSync(pack), freshPath()];
  writeFileSync(file, bytes.subarray(part.offset, part.offset + part.bytes));
  change(file);
  bytes.set(readFileSync(file), part.offset);
  writeFileSync(pack, bytes);
}

/** A store wrapper for fault injection. */
export class FaultyStore implements ObjectStore {
  readonly name = "test";
  readonly #inner: ObjectStore;
  /** Called before and after each operation; may throw. */
  fault: (operation: string, stage: "before" | "after") => void = () => {};
  operations = 0;

  constructor(inner: ObjectStore) {
    this.#inner = inner;
  }

  async #pass<T>(operation: string, run: () => Promise<T>): Promise<T> {
    this.operations += 1;
    this.fault(operation, "before");
    const answer = await run();
    this.fault(operation, "after");
    return answer;
  }

  put(key: string, content: Uint8Array, mayCreateRoot?: boolean): Promise<string> {
    return this.#pass(`put ${key}`, () => this.#inner.put(key, content, mayCreateRoot));
  }

  get(key: string): Promise<Buffer> {
    return this.#pass(`get ${key}`, () => this.#inner.get(key));
  }

  async *list(prefix: string, after?: string, options?: ListOptions): AsyncGenerator<StoredObject> {
    const all = async () => {
      const found: StoredObject[] = [];
      for await (const object of this.#inner.list(prefix, after, options)) found.push(object);
      return found;
    };
    yield* await this.#pass(`list ${prefix}`, all);
  }

  subfolders(prefix: string, after: string): Promise<FolderPage> {
    return this.#pass(`list ${prefix}`, () => this.#inner.subfolders(prefix, after));
  }

  folders(): Promise<string[]> {
    return this.#inner.folders();
  }

  remove(key: string): Promise<void> {
    return this.#pass(`remove ${key}`, () => this.#inner.remove(key));
  }

  async volume(): Promise<string> {
    return (await this.#inner.volume?.()) ?? "";
  }

  removeLeftovers(prefix: string): Promise<void> {
    return this.#pass(`remove leftovers in ${prefix}`, () => this.#inner.removeLeftovers(prefix));
  }
}

/** A simulated node that holds the log from `firstIndex` to `applied`. */
export class ArchivingNode {
  readonly id: number;
  readonly #cluster: ArchivingCluster;
  store: FaultyStore;
  firstIndex = 1;
  applied = 0;
  databaseBytes = 0;
  /** The log index at which the node last fetched another node's database. */
  originIndex = 0;
  /** The ids of the databases that are out of service on the node. */
  quarantined: readonly number[] = [];
  isRepairing = false;
  rebuilt: NonNullable<ArchiverParts["rebuilt"]> = () => ({ rebuiltIndex: 0 });
  /** While true, the node applies no new entries. */
  isBehind = false;
  archiver: Archiver;
  /** Modifies each base copy that the node makes, before the copy is checked. */
  damage: (pack: string) => void = () => {};
  readonly logged: string[] = [];
  /** The archive's keys, which take effect when the node next restarts. */
  keys: readonly ArchiveKey[] = [];

  constructor(id: number, cluster: ArchivingCluster, store: ObjectStore) {
    this.id = id;
    this.#cluster = cluster;
    this.store = new FaultyStore(store);
    this.archiver = this.#open();
  }

  /**
   * Simulates a crash: the old archiver can no longer reach the store, and a new one starts with
   * empty memory.
   */
  restart(): void {
    const { fault } = this.store;
    this.archiver.stop();
    this.store.fault = () => {
      throw new Error("killed");
    };
    this.store = new FaultyStore(this.#cluster.store);
    this.store.fault = fault;
    this.archiver = this.#open();
  }

  /** The node's problems, one per line, each with its code and message. */
  get problems(): string {
    return this.archiver
      .problems()
      .map(({ code, message }) => `${code} ${message}`)
      .join("\n");
  }

  /** Compacts the log as far as the archiver allows. */
  compact(): void {
    const from = this.archiver.hold().from;
    this.firstIndex = Math.max(this.firstIndex, Math.min(from, this.applied + 1));
  }

  #open(): Archiver {
    const cluster = this.#cluster;
    const log = (_facts: object, message: string) => void this.logged.push(message);
    const logger: Logger = { debug() {}, info: log, warn: log, error: log };
    const entries = () => cluster.writer.log;
    return new Archiver({
      store: new EncryptingStore(this.store, this.keys),
      log: {
        firstIndex: () => this.firstIndex,
        term: (index) => entries()[index - 1]?.term ?? 0,
        entries: (from, to, bytesMax) => {
          if (from < this.firstIndex) throw new Error(`entry ${from} was dropped`);
          let bytes = 0;
          const wanted = entries().slice(from - 1, to - 1);
          const fitting = wanted.filter(({ payload }, at) => {
            bytes += payload.length;
            return at === 0 || bytes <= bytesMax;
          });
          return fitting;
        },
        tailFrom: () => this.firstIndex,
      },
      files: {
        checkCopy: (id, done) => {
          const path = cluster.copyPaths.get(id) ?? "";
          this.damage(path);
          checkCopy(inlineWorker(), path).then(
            (check) => done(null, check),
            (error: Error) => done(error, null),
          );
        },
        offer: (_atLeast, _id, done) => {
          cluster.copy().then(
            (copy) => {
              this.applied = Math.max(this.applied, copy.manifest.index);
              done(null, copy);
            },
            (error: Error) => done(error, null),
          );
        },
      },
      environment: cluster.environment,
      logger,
      status: () => this.#status(),
      originIndex: () => this.originIndex,
      rebuilt: () => this.rebuilt(),
      images: async (sinceMs) => (this.isBehind ? null : cluster.images(sinceMs)),
      isQuarantined: (id) => this.quarantined.includes(id),
      isRepairing: () => this.isRepairing,
      intervalMs: cluster.intervalMs,
      holdBytes: 1_000_000,
      keepMs: cluster.keepMs,
      known: new KnownArchives(join(cluster.dir, `known-${this.id}.json`)),
      engine: cluster.engine,
    });
  }

  #status(): LocalStatus {
    const { nodes, leader, writer } = this.#cluster;
    const members = nodes.map(({ id }) => ({ id, role: "voter", connected: true }));
    return {
      id: this.id,
      role: this.id === leader ? "leader" : "follower",
      leader,
      term: this.#cluster.term,
      members,
      clusterId: CLUSTER,
      databaseBytes: this.databaseBytes,
      unavailableReason: undefined,
      appliedIndex: this.applied,
      lastIndex: this.id === leader ? writer.log.length : this.applied,
      engineVersion: undefined,
    } as unknown as LocalStatus;
  }
}

export class ArchivingCluster {
  readonly dir: string;
  readonly writer = new TestLeader();
  readonly store: ObjectStore;
  readonly archive: Archive;
  readonly nodes: ArchivingNode[] = [];
  /** Id of the leader. */
  leader = 1;
  /** The current term. All entries have term 1. */
  term = 1;
  nowMs = START_MS;
  /** Offset of the wall clock from the true time. */
  wallOffsetMs = 0;
  /** These three settings take effect when a node next restarts. */
  intervalMs = 1_000;
  keepMs = 0;
  engine = ownEngine([]);
  /** Called for each timer of a node. By default, timers never fire. */
  onTimer: (delayMs: number, run: () => void) => void = () => {};
  #copies = 0;
  makeCopy = packDatabases;
  /**
   * Modifies each base copy before its checksums are computed, to simulate a fault in the node's
   * database.
   */
  alterCopy: (path: string) => void = () => {};
  /** Paths of the database copies, by id. */
  readonly copyPaths = new Map<string, string>();
  /** SHA-256 of the content after each entry, by index. */
  readonly digests = new Map<number, string>();

  private constructor(dir: string, count: number, store: ObjectStore) {
    this.dir = dir;
    this.store = store;
    this.archive = new Archive(store, CLUSTER);
    for (let id = 1; id <= count; id += 1) this.nodes.push(new ArchivingNode(id, this, store));
  }

  /** Creates a cluster of `count` nodes. The store defaults to a directory. */
  static async open(
    count = 1,
    storeAt: (dir: string) => ObjectStore = (dir) => new DirectoryStore(dir),
  ): Promise<ArchivingCluster> {
    const dir = await mkdtemp(join(tmpdir(), "balsa-archive-"));
    return new ArchivingCluster(dir, count, storeAt(dir));
  }

  async close(): Promise<void> {
    for (const { archiver } of this.nodes) archiver.stop();
    await rm(this.dir, { recursive: true, force: true });
  }

  readonly environment: Environment = {
    monotonicMs: () => this.nowMs,
    wallMs: () => this.nowMs + this.wallOffsetMs,
    random: () => 0.5,
    seed: () => writeSeed(1),
    after: (delayMs, run) => {
      this.onTimer(delayMs, run);
      return { cancel() {} };
    },
    defer: (run) => void setImmediate(run),
  };

  node(id: number): ArchivingNode {
    const node = this.nodes[id - 1];
    if (node === undefined) throw new RangeError(`no node ${id}`);
    return node;
  }

  /** Executes a script as one entry, which all nodes apply. */
  write(sql: string): number {
    this.writer.timeMs = this.nowMs;
    this.writer.exec(sql);
    this.writer.commit();
    const index = this.writer.log.length;
    this.digests.set(index, readFileContent(this.writer.path).digest);
    for (const node of this.nodes) if (!node.isBehind) node.applied = index;
    return index;
  }

  /**
   * Uploads a file as an image, through the leader's archiver.
   * @returns a function that publishes it, and returns the entry's index
   */
  async upload(verb: "create" | "replace", name: string, file: Buffer, isArchived = true) {
    const { writer } = this;
    const staging = uploadName(name, this.nowMs, `${writer.log.length}`);
    const image = {
      name: imageName(this.change({ verb: "create", name: staging }), staging),
      holders: [],
      pieces: 0,
      sha256: "",
      versions: "",
    };
    const recipient = isArchived ? this.node(this.leader).archiver.receiveImage(image.name) : null;
    for (let offset = 0; offset < file.length; offset += MIB) {
      const encoded = encodeUploadRequest({
        data: file.subarray(offset, offset + MIB),
        offsets: [offset],
      });
      await recipient?.write(encoded);
    }
    Object.assign(image, await recipient?.finish(file.length));
    mkdirSync(imagesDirectory(writer.path), { recursive: true });
    writeFileSync(imagePath(writer.path, image.name), file);
    return {
      publish: () => this.change({ verb, name, staging, image, bytes: file.length }),
      abandon: () => this.change({ verb: "drop", name: staging }),
    };
  }

  /** Changes the catalog in one entry, which all nodes apply. */
  change(change: CatalogChange): number {
    const { writer } = this;
    writer.timeMs = this.nowMs;
    const outcome = writer.execute(Uint8Array.from(encodeCatalogChange(change)), {
      seed: writer.log.length,
    });
    if (outcome.kind !== "proposal") throw new Error(JSON.stringify(outcome));
    writer.commit();
    for (const node of this.nodes) if (!node.isBehind) node.applied = writer.log.length;
    return writer.log.length;
  }

  /** See `ArchiverParts.images`. */
  images(sinceMs: number) {
    const { path, core } = this.writer;
    const list = withDatabaseFile(catalogPath(path), { readonly: true }, (file) =>
      new Catalog(file).listImages(sinceMs),
    );
    return { ...list, index: core.state.appliedIndex };
  }

  async copy(): Promise<OutgoingSnapshot> {
    this.#copies += 1;
    const path = `${this.writer.path}-copy${this.#copies}`;
    const copied = await this.makeCopy(this.writer.path, path);
    this.alterCopy(path);
    const manifest = describe(copied, path);
    this.copyPaths.set(manifest.id, path);
    const bytes = readFileSync(path);
    return {
      manifest,
      read: (offset, count, done) => done(null, bytes.subarray(offset, offset + count)),
      release() {},
    };
  }

  check({ manifest }: OutgoingSnapshot): Promise<CopyCheck> {
    return checkCopy(inlineWorker(), this.copyPaths.get(manifest.id) ?? "");
  }

  /**
   * Starts recording the requests of all nodes, such as `put KEY`. This replaces any injected
   * faults.
   */
  record(): string[] {
    const requests: string[] = [];
    for (const { store } of this.nodes) {
      store.fault = (operation, stage) => void (stage === "before" && requests.push(operation));
    }
    return requests;
  }

  /** Advances the clock while running the archivers of the given nodes. */
  async pass(ms: number, nodes: readonly ArchivingNode[] = this.nodes): Promise<void> {
    const endMs = this.nowMs + ms;
    while (this.nowMs < endMs) {
      this.nowMs = Math.min(endMs, this.nowMs + 500);
      for (const { archiver } of nodes) {
        await archiver.tick();
        for (let turns = 0; archiver.hasBackgroundWork; turns += 1) {
          if (turns > SETTLE_TURNS_MAX) throw new Error("the background work never ends");
          await new Promise((resolve) => setTimeout(resolve, 1));
        }
      }
    }
  }

  /**
   * Restores a target.
   * @returns the restore's result and the SHA-256 of the content of main, if it was restored
   */
  async restore(
    target: RestoreTarget,
    risks: AcceptedRisks &
      Partial<Pick<RestoreOptions, "database" | "without" | "worker" | "rollForwardLimit">> = {},
    archive = this.archive,
  ) {
    this.#copies += 1;
    const path = `${this.writer.path}-restored${this.#copies}`;
    const events = { planned() {}, fetched: async () => {}, applied: async () => {} };
    const options = { worker: inlineWorker(), ...risks, target, path, extensions: [], events };
    const restored = await restoreDatabase(archive, options);
    return { ...restored, path, digest: existsSync(path) ? readFileContent(path).digest : null };
  }

  /** Returns the manifests of all base copies, oldest first. */
  async bases() {
    return (await listCopies(this.archive)).manifests;
  }

  async forks() {
    return (await listCopies(this.archive)).forks;
  }

  verify(archive = this.archive) {
    const path = `${this.writer.path}-verified`;
    return verifyArchive(archive, {
      path,
      extensions: [],
      worker: inlineWorker(),
      progress: async () => {},
    });
  }
}
