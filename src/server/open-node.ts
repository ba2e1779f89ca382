/** Opens a node's data directory, spawns its child processes, and starts the node. */

import { join } from "node:path";
import { isClusterId } from "../archive/archive.ts";
import { Archiver } from "../archive/archiver/archiver.ts";
import type { ArchiverParts } from "../archive/archiver/archiver-parts.ts";
import { KnownArchives } from "../archive/archiver/known-archives.ts";
import { type EngineIdentity, encodeEngine, ownEngine } from "../archive/engine-identity.ts";
import { openStore } from "../archive/open-store.ts";
import type { ArchiveCredentials } from "../archive/s3-store.ts";
import { FileSeal } from "../engine/shared/data-dir/clean-shutdown-seal.ts";
import { DirectoryLock } from "../engine/shared/data-dir/directory-lock.ts";
import { DiskReserve } from "../engine/shared/data-dir/disk-reserve.ts";
import { ownEngineVersion } from "../engine/shared/tables/cluster-settings.ts";
import { checkExtensions } from "../engine/supervisor/children/extension-check.ts";
import { EngineSupervisor } from "../engine/supervisor/engine-supervisor.ts";
import { LogUntrustedError } from "../log/errors.ts";
import { FsDisk, makeDirectoryDurably } from "../log/fs-disk.ts";
import { checkDirectoryVersion, storedIdentity } from "../log/identity-store.ts";
import { openLog } from "../log/open-log.ts";
import {
  hasLoneDatabase,
  rememberCluster,
  setLogAside,
  setLoneDatabaseAside,
} from "../log/set-aside.ts";
import { CATALOG } from "../model/databases.ts";
import { BalsaError } from "../model/errors.ts";
import { formatExtension, type KnownExtension } from "../model/extension.ts";
import { DEFAULT_LIMITS, withMemoryLimits } from "../model/limits.ts";
import { OperatorError } from "../model/operator.ts";
import type { Problem } from "../model/problems.ts";
import { checkOptions, type NodeConfig, type NodeOptions } from "../node/config.ts";
import { holdsEntry } from "../node/consensus/restore-raft.ts";
import { Node } from "../node/node.ts";
import { checkFileAtStart } from "../node/repair/external-change-at-start.ts";
import { realEnvironment } from "../node/time/environment.ts";
import type { Logger } from "../ports/environment.ts";
import type { Log } from "../ports/log.ts";
import type { NodeService } from "../ports/node-service.ts";
import type { SnapshotTransport } from "../ports/snapshot.ts";
import type { Transport } from "../ports/transport.ts";
import type { EntryId, NodeId } from "../raft/entry.ts";
import { messageOf } from "../std/error-message.ts";
import { hostMemoryBytes } from "../std/host-limits.ts";
import type { Histogram } from "../std/metrics.ts";
import { decodeCatalogAnswer } from "../wire/catalog-codec.ts";
import { NO_BYTES } from "../wire/codec.ts";
import type { ImageList } from "../wire/image-codec.ts";
import { noteArchiveLocation } from "./archive-location.ts";
import { convertDirectory } from "./convert-directory.ts";
import { isBlank } from "./founding.ts";
import { FoundingMark } from "./founding-mark.ts";
import { demandLocalDisk } from "./local-disk.ts";
import { LogTimeCheck } from "./log-time-check.ts";
import { NumberMapFile } from "./number-map-file.ts";
import { ProcedureFile } from "./procedure-file.ts";

/** An idle writer process uses about 90 MiB. */
const MEMORY_BYTES_MIN = 128 * 1024 * 1024;

export interface ArchivingNodeOptions extends NodeOptions {
  readonly archiveCredentials?: ArchiveCredentials;
}

export interface RunningNode
  extends NodeService,
    Pick<Node, "metrics" | "gauges" | "localGate" | "joinIndex"> {
  readonly engine: Pick<EngineSupervisor, "writerPid" | "readers">;
  readonly logSyncs: Histogram;
  /** Null if no archive is configured. */
  readonly archiver: Pick<
    Archiver,
    "state" | "archived" | "receiveImage" | "ranges" | "search"
  > | null;
  /** Returns the HOST:PORT that this node uses to reach the given node, if it is known. */
  routeTo(id: NodeId): string | null;
  /** Called when the node halts after a fatal error. The process should then exit. */
  onHalt: (error: Error) => void;
  /** See `Node.stop`. */
  stop(isDrained?: () => boolean): Promise<void>;
}

interface NetworkParts {
  readonly transport: Transport;
  readonly snapshots: SnapshotTransport;
  readonly logger: Logger;
  /** Returns additional problems to report, such as an expired certificate. */
  readonly problems?: () => Problem[];
}

/**
 * Opens `options.dir` and starts the node. Resolves once the files are open, possibly before any
 * peer has connected.
 *
 * @throws BalsaError INVALID_ARGUMENT for an invalid option or extension; UNAVAILABLE if the
 *   directory cannot be used; REFUSED if it is empty, and the node can neither found nor join a
 *   cluster
 */
export async function openNode(
  options: ArchivingNodeOptions,
  parts: NetworkParts,
): Promise<RunningNode> {
  const limits = withMemoryLimits(options.limits ?? {}, defaultMemoryBytes());
  const config = checkOptions({ ...options, limits }, ownEngineVersion());
  const store = storeOf(options);
  makeDirectory(config.dir);
  checkDirectoryVersion(config.dir);
  demandLocalDisk(config.dir);
  const founding = await openFounding(config, store);
  const reserve = new DiskReserve(config.dir, config.minFreeBytes);
  const lock = await reserve.withSpace(() => DirectoryLock.take(config.dir));
  try {
    const extensions = await checkExtensions(config.extensions, parts);
    const { procedures: path } = options;
    const procedures = path === undefined ? null : new ProcedureFile(config.id, path, parts.logger);
    await procedures?.load();
    await reserve.withSpace(() => convertDirectory(config.dir));
    const disk = new FsDisk();
    if (options.acceptChangedFile !== true)
      await reserve.withSpace(async () => abandonUnusableCatalog(config, parts.logger));
    const log = await reserve.withSpace(() => openTrustedLog(config, disk, parts.logger));
    const build = { ...ownEngine(extensions), engineVersion: config.engineVersion };
    const engine = createEngine(config, { extensions, procedures }, build, parts.logger);
    const dropped = log.firstIndex() - 1;
    const holds = (mark: EntryId) => holdsEntry(log, mark);
    await reserve.withSpace(() =>
      engine.finishInstall({ index: dropped, term: log.term(dropped) }, holds),
    );
    const [{ identity }, { logger }] = [log, parts];
    const file = { id: config.id, identity, engine, holds, logger };
    await reserve.withSpace(() => checkFileAtStart(file, options.acceptChangedFile === true));
    const { snapshots } = parts;
    const { node, archiver } = createNode(config, parts, {
      log,
      engine,
      build,
      store,
      procedures,
      reserve,
      founding,
    });
    snapshots.start(engine.snapshots, () => node.status());
    // Keep the original method, because `stop` below overwrites it.
    const stopNode = node.stop.bind(node);
    const stop = (isDrained?: () => boolean) =>
      new Promise<void>((resolve) => {
        procedures?.close();
        stopNode(() => {
          snapshots.stop(() => engine.close(() => resolve(lock.release())));
        }, isDrained);
      });
    // If a log file has disappeared, the directory may no longer belong to this node.
    node.watch(() => {
      if (log.missingFile !== null) archiver?.stop();
    });
    reserve.beforeStart();
    const location = { url: options.archive ?? null, credentials: options.archiveCredentials };
    void noteArchiveLocation({ ...location, known: knownArchives(config.dir), log, logger });
    node.start();
    archiver?.start();
    void procedures?.maintain(options.watchProcedures === true, node.reloadWriter);
    const running = { stop, engine, archiver, logSyncs: disk.syncs };
    return Object.assign(node, running) as unknown as RunningNode;
  } catch (error) {
    lock.release();
    throw error;
  }
}

/**
 * Reads the mark of `balsa found`. A single node that lacks it has no cluster to wait for, and
 * writes nothing into what may be the mount point of its volume.
 */
async function openFounding(
  { dir, id, members }: NodeConfig,
  store: ReturnType<typeof storeOf>,
): Promise<FoundingMark> {
  const isAlone = members.length === 1;
  const archive = store && {
    name: store.name,
    hasCluster: async () => (await store.folders()).some(isClusterId),
  };
  const mark = new FoundingMark({ dir, isAlone, archive });
  if (id !== members[0] || !isBlank(dir)) return mark;
  await mark.check();
  if (isAlone && mark.obstacle !== null) throw new OperatorError("REFUSED", mark.obstacle.text);
  return mark;
}

interface OpenedParts {
  readonly founding: FoundingMark;
  readonly log: Log;
  readonly engine: EngineSupervisor;
  readonly build: EngineIdentity;
  readonly store: ReturnType<typeof storeOf>;
  readonly procedures: ProcedureFile | null;
  readonly reserve: DiskReserve;
}

/** Creates a node and its archiver, which depend on each other. */
function createNode(
  config: NodeConfig,
  { snapshots, ...network }: NetworkParts,
  opened: OpenedParts,
) {
  const { log, engine, build, store, procedures, reserve, founding } = opened;
  const [environment, files] = [realEnvironment, engine.snapshots];
  const archiver =
    store &&
    createArchiver(config, {
      ...{ store, log, environment, logger: network.logger, files, engine: build },
      extensions: config.extensions.map(formatExtension),
      status: () => node.status(),
      originIndex: () => node.originIndex,
      rebuilt: () => node.repairs.rebuilt,
      images: (sinceMs) => readImages(node, sinceMs),
      isQuarantined: (id) => node.repairs.isQuarantined(id),
      isRepairing: () => node.repairs.isRepairing,
    });
  const logTime = new LogTimeCheck(log);
  const node: Node = new Node(config, {
    ...{ log, engine, compactor: engine, environment, fetcher: snapshots, ...network },
    ...{ contentReader: files, checker: files, disk: reserve, ...hooksOf(archiver) },
    founding,
    peerVersions: new NumberMapFile(join(config.dir, "peers.json")),
    // A node that starts over with a new log may fetch other files at the same index.
    confirmedCopies: new NumberMapFile(join(config.dir, "confirmed"), log.identity.incarnation),
    proceduresVersion: () => procedures?.version ?? null,
    problems: () => [
      ...(archiver?.problems() ?? []),
      ...logTime.problems(node),
      ...(procedures?.problems() ?? []),
      ...(network.problems?.() ?? []),
    ],
  });
  files.onDamage(({ name: _, ...found }) => node.quarantine({ ...found, cause: "corrupt" }));
  return { node, archiver };
}

/** See `ArchiverParts.images`. */
function readImages(node: Node, sinceMs: number) {
  const read = {
    consistency: "stale",
    atLeast: 0,
    maxStalenessMs: 0,
    window: 0,
    timeoutMs: 0,
  } as const;
  const query = {
    statement: NO_BYTES,
    database: CATALOG,
    catalog: { subject: "images", sinceMs },
  } as const;
  return new Promise<(ImageList & { index: number }) | null>((resolve) => {
    node.query(
      { ...read, ...query },
      {
        chunk: (chunk, _done, { index }) =>
          resolve({ ...decodeCatalogAnswer<ImageList>(chunk), index }),
        failed: () => resolve(null),
      },
    );
  });
}

function storeOf({ archive, archiveCredentials, archiveKey }: ArchivingNodeOptions) {
  if (archive !== undefined) return openStore(archive, archiveCredentials, archiveKey);
  if (archiveKey === undefined) return null;
  const message = "an archive key is set, but no archive: add --archive (in code: archive)";
  throw new BalsaError("INVALID_ARGUMENT", message, { facts: { option: "archiveKey" } });
}

/**
 * Returns the hooks that make the node retain its log for the archiver, including during shutdown.
 */
function hooksOf(archiver: Archiver | null) {
  if (archiver === null) return {};
  const beforeLogCloses = (done: () => void) => void archiver.close().then(done);
  return { archiveHold: archiver.hold, beforeLogCloses };
}

function createEngine(
  config: NodeConfig,
  {
    extensions,
    procedures,
  }: { extensions: readonly KnownExtension[]; procedures: ProcedureFile | null },
  engine: EngineIdentity,
  logger: Logger,
): EngineSupervisor {
  return new EngineSupervisor({
    dir: config.dir,
    readersMin: config.readersMin,
    readersMax: config.readersMax,
    readersMemoryBytes: Math.max(memoryShare(), config.limits.memoryBytes),
    measuresStatements: config.statementStatistics,
    snapshotMsMax: config.snapshotMsMax,
    snapshotBytesMax: config.snapshotBytesMax,
    limits: config.limits,
    extensions,
    procedures: procedures === null ? undefined : () => procedures.code,
    proceduresFailed: (error) => procedures?.writerFailed(error),
    engineVersion: config.engineVersion,
    engine: encodeEngine(engine),
    autoVacuum: config.autoVacuum,
    minFreeBytes: config.minFreeBytes,
    logger,
  });
}

function knownArchives(dir: string): KnownArchives {
  return new KnownArchives(join(dir, "archives.json"));
}

function createArchiver(
  { dir, archive: { url, intervalMs, holdBytes, keepMs } }: NodeConfig,
  parts: Omit<ArchiverParts, "known" | "intervalMs" | "holdBytes" | "keepMs">,
): Archiver {
  const known = knownArchives(dir);
  return new Archiver({ ...parts, known, intervalMs, holdBytes, keepMs }, url);
}

/**
 * Sets the log aside if the last run could not open the catalog, and the node has peers.
 * `openTrustedLog` then moves the databases next to it.
 */
function abandonUnusableCatalog({ dir, id, members }: NodeConfig, logger: Logger): void {
  const found = new FileSeal(join(dir, "main.db")).check();
  if (found.kind !== "changed" || found.isUnusable !== true || members.length === 1) return;
  // A blank log is the new one of a start that was interrupted.
  const identity = storedIdentity(dir);
  if (identity?.nodeId !== id || identity.phase === "blank") return;
  logger.error(
    { aside: setLogAside(dir), error: found.what },
    "catalog.db is unusable: all files were set aside, and this node is waiting for the leader to readmit it",
  );
}

/**
 * Opens the log. A corrupt log is moved aside so that the cluster can readmit the node; a
 * single-node cluster fails to start instead.
 * @throws LogUntrustedError, LogOpenError
 */
async function openTrustedLog(config: NodeConfig, disk: FsDisk, logger: Logger): Promise<Log> {
  const { dir, scrubIntervalMs, id: nodeId } = config;
  const open = () => openLog({ dir: join(dir, "log"), nodeId, scrubIntervalMs, disk });
  const isSingleNode = config.members.length === 1;
  if (isSingleNode && hasLoneDatabase(dir)) {
    const message =
      `${dir} has databases, but its log is missing, and there is no other node to fetch it from. ` +
      "Put the folder log back, or start a new cluster from a backup";
    throw new OperatorError("REFUSED", message);
  }
  const lone = setLoneDatabaseAside(dir);
  if (lone !== null) {
    const what = "the log is missing: the database was set aside, and this node is waiting";
    logger.error({ aside: lone }, `${what} for the leader to readmit it`);
  }
  let log: Log;
  try {
    log = open();
  } catch (error) {
    if (!(error instanceof LogUntrustedError) || isSingleNode) throw error;
    const aside = setLogAside(dir);
    logger.error(
      { aside, error: error.message },
      "the log is damaged: it was set aside, and this node is waiting for the leader to readmit it",
    );
    log = open();
  }
  await rememberCluster(dir, log);
  return log;
}

/**
 * Returns 40 % of the host's or cgroup's memory. The writer gets one such share, all readers
 * another, and the node the rest.
 */
function memoryShare(): number {
  return 0.4 * hostMemoryBytes();
}

/**
 * Returns the memory limit of a process that executes requests, which is reduced on small hosts and
 * cgroups.
 */
function defaultMemoryBytes(): number {
  return Math.round(
    Math.min(DEFAULT_LIMITS.memoryBytes, Math.max(MEMORY_BYTES_MIN, memoryShare())),
  );
}

function makeDirectory(dir: string): void {
  try {
    makeDirectoryDurably(dir);
  } catch (error) {
    const message = `cannot create the data directory ${dir}: ${messageOf(error)}`;
    throw new BalsaError("UNAVAILABLE", message, { cause: error });
  }
}
