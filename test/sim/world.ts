/**
 * Runs a cluster in one process on virtual time, with real nodes and logs but simulated clocks,
 * network, disks and processes.
 *
 * It starts, kills, pauses and restarts nodes, and reports all events to the checkers. The code in
 * faults/ decides what fails.
 */

import { isOutOfSpace, LogCorruptionError, LogUntrustedError } from "../../src/log/errors.ts";
import { loadIdentity } from "../../src/log/identity-store.ts";
import { MARKER_NAME } from "../../src/log/marker.ts";
import type { SegmentedLog } from "../../src/log/segmented-log.ts";
import { checkOptions } from "../../src/node/config.ts";
import { RaftLoop } from "../../src/node/consensus/raft-loop.ts";
import { Node } from "../../src/node/node.ts";
import type { Effects } from "../../src/raft/effect.ts";
import type { Configuration, NodeId } from "../../src/raft/entry.ts";
import type { Raft } from "../../src/raft/raft.ts";
import { whyNotSource } from "../../src/rpc/snapshot/snapshot-source.ts";
import type { MemberStep } from "../../src/wire/generated/messages.ts";
import { next } from "./checkers/configuration-chain.ts";
import { Referee } from "./checkers/referee.ts";
import { Coverage } from "./coverage.ts";
import type { SimulatedDisk } from "./disk.ts";
import { DiskFaults, type Rot } from "./disk-faults.ts";
import { SimEngine, type SimSnapshot, type Store } from "./engine.ts";
import { SimEnvironment, SimLogger } from "./environment.ts";
import { FaultAtlas } from "./fault-atlas.ts";
import { SimFetcher } from "./fetcher.ts";
import { type Host, type Life, LiveView } from "./host.ts";
import { SimNetwork, type SimTransport } from "./network.ts";
import { withIntents, withVotesToCome } from "./possible-configurations.ts";
import { Prng } from "./prng.ts";
import { Scheduler } from "./scheduler.ts";
import { openSimLog, worstCase } from "./sim-log.ts";
import { Trace } from "./trace.ts";
import { watchLog } from "./watch-log.ts";

/** The engine version that all nodes start with. */
export const FIRST_ENGINE = "engine 1";

const MARKER = `log/${MARKER_NAME}`;

/** This is more entries than a run produces. */
const WHOLE_LOG = 100_000;

export interface WorldOptions {
  readonly seed: number;
  /** The first `founders` hosts bootstrap the cluster, and the others may join it later. */
  readonly hosts: number;
  readonly founders: number;
  /** The name of the database that gets broken, if any. */
  readonly victim: string | null;
  /** The nodes' `--read-lease`. It is off by default. */
  readonly readLease?: boolean;
  makeStore(id: NodeId, random: Prng): Store;
}

const { start } = RaftLoop.prototype;

/** Intercepts each Raft core that a node starts, because nodes do not expose their cores. */
function observeCores(started: (raft: Raft) => void): void {
  RaftLoop.prototype.start = function (raft, events) {
    started(raft);
    start.call(this, raft, events);
  };
}

export class World {
  readonly scheduler = new Scheduler();
  readonly coverage = new Coverage();
  readonly trace = new Trace();
  readonly atlas = new FaultAtlas();
  readonly network: SimNetwork;
  readonly referee: Referee;
  readonly hosts: readonly Host[];
  readonly lines: string[] = [];
  /** The changes that the operator has requested. */
  readonly intents = new Set<readonly MemberStep[]>();
  /** The machines that stay off permanently. */
  readonly givenUp = new Set<Host>();
  readonly victim: string | null;
  readonly readLease: boolean;
  /** How often a node's copy of the victim database has been broken, or lost with its disk. */
  victimFaults = 0;
  error: unknown = null;
  readonly #options: WorldOptions;
  readonly #founders: readonly NodeId[];
  readonly #tailEntries: number;
  readonly #keepMs: number;
  /** The proposed changes that have not been committed yet. */
  #proposedChanges: { readonly index: number; readonly payload: Uint8Array }[] = [];
  readonly #random: Prng;
  #lives = 0;

  constructor(options: WorldOptions) {
    const { seed } = options;
    this.#options = options;
    this.victim = options.victim;
    this.readLease = options.readLease ?? false;
    this.#random = new Prng(seed, "world");
    this.#tailEntries = new Prng(seed, "tail").pick([5, 5, 20, 100, 100, WHOLE_LOG]);
    this.#keepMs = new Prng(seed, "keep").chance(0.15) ? 2_000 : 0;
    this.network = new SimNetwork(this.scheduler, new Prng(seed, "network"), this.coverage);
    this.hosts = Array.from({ length: options.hosts }, (_, at) => this.#makeHost(at + 1));
    this.#founders = this.hosts.slice(0, options.founders).map(({ id }) => id);
    this.referee = new Referee({
      founders: this.#founders,
      isDamaged: (id) => this.atlas.isLost(id),
      worstCase: (id) => {
        const host = this.host(id);
        if (!this.atlas.isWhole(id) || host.isInjured) return null;
        this.coverage.add("worst-case disks opened");
        return worstCase(id, host.faults.disk);
      },
      checkpointOf: (id) => this.host(id).store.checkpointIndex,
    });
    this.#watchNetwork();
    observeCores((raft) => this.#watchCore(raft));
  }

  #makeHost(id: NodeId): Host {
    const { seed, makeStore } = this.#options;
    const faults = new DiskFaults(this.scheduler, new Prng(seed, `disk${id}`), (run) => {
      // Completions wait while their process is paused.
      const environment = this.hosts[id - 1]?.life?.environment;
      if (environment) environment.run(run);
      else run();
    });
    faults.onCompleted = (operation) => this.trace.event(operation, this.scheduler.nowMs, id);
    return {
      id,
      faults,
      store: makeStore(id, new Prng(seed, `store${id}`)),
      life: null,
      paused: false,
      clockRate: 1,
      wallOffsetMs: Math.floor(new Prng(seed, `clock${id}`).next() * 4_000) - 2_000,
      isInjured: false,
      rollbackWitness: null,
      incarnation: "",
      dataChanges: 0,
      clusterId: undefined,
      engineVersion: FIRST_ENGINE,
      joins: id > this.#options.founders,
    };
  }

  #watchNetwork(): void {
    const { network, trace } = this;
    network.onSend = (from, _to, message) => {
      const view = this.host(from).life?.view;
      if (view !== undefined) this.guard(() => this.referee.sent(view, message));
    };
    network.hasWithdrawn = (id) =>
      this.host(id).life?.node.status().unavailableReason?.includes("is an older copy") === true;
    network.onGreeted = (from, to) => {
      const { rollbackWitness, life } = this.host(to);
      if (rollbackWitness !== from || life === null) return;
      this.coverage.add("older copies detected");
      // Otherwise, the proof has to wait until the restored node knows the witness as a member.
      const isKnown = life.view.raft !== null && life.node.isMember(from.id);
      // The witness reports only on members, and no longer counts the votes of a removed node.
      const isRemoved = this.host(from.id)
        .life?.node.status()
        .members.every(({ id }) => id !== to);
      if (isKnown && !isRemoved && life.log.checkFiles() && !network.hasWithdrawn(to)) {
        this.fail(new Error(`node ${to} trusts an older copy of its log`));
      }
    };
    network.onDelivered = (from, to, message) => {
      const index = "index" in message ? message.index : 0;
      trace.event(message.kind, this.scheduler.nowMs, from, to, message.term, index);
    };
  }

  host(id: NodeId): Host {
    const host = this.hosts[id - 1];
    if (host === undefined) throw new RangeError(`no host ${id}`);
    return host;
  }

  /** Whether no log is ever compacted, so that no node needs a snapshot after a pause. */
  get keepsWholeLog(): boolean {
    return this.#tailEntries === WHOLE_LOG && this.#keepMs === 0;
  }

  get founders(): readonly Host[] {
    return this.#founders.map((id) => this.host(id));
  }

  get running(): Life[] {
    return this.hosts.flatMap(({ life, paused }) => (life === null || paused ? [] : [life]));
  }

  /** Returns the current configuration and those that pending changes may lead to. */
  configurations(): readonly Configuration[] {
    this.#lookWhoIsTakenIn();
    const { ledger, configurations } = this.referee;
    const { configuration } = configurations.last;
    const before = this.referee.isLastChangeKnown ? [] : [configurations.previous.configuration];
    const open = this.#proposedChanges.filter(({ index }) => index > ledger.length);
    this.#proposedChanges = open;
    const possible = open.flatMap(({ index, payload }) => {
      const after = next(configuration, index, payload);
      return after === null ? [] : [after];
    });
    const all = [configuration, ...before, ...possible].flatMap(withVotesToCome);
    return all.flatMap((one) => withIntents(one, this.intents));
  }

  // --- processes ---------------------------------------------------------------------------------

  start(host: Host): void {
    if (host.life !== null || this.givenUp.has(host)) return;
    // Opening the log involves I/O, so a stalled disk also stalls the process.
    if (host.faults.hangs) return this.#startLater(host, 200);
    // An earlier process may still be storing its identity, and the directory's lock admits only
    // one.
    host.faults.disk.kill();
    this.#lives += 1;
    const { seed } = this.#options;
    const label = `life${this.#lives}`;
    const environment = new SimEnvironment(this.scheduler, new Prng(seed, label));
    environment.wallOffsetMs = host.wallOffsetMs;
    environment.drift(host.clockRate);
    const refusals = host.faults.refusals.EIO;
    let log: SegmentedLog;
    try {
      log = openSimLog(host.id, host.faults.disk, () => environment.random());
    } catch (error) {
      if (host.faults.refusals.EIO > refusals) host.isInjured = true;
      if (this.#setsAside(host, error)) this.#startLater(host, 1);
      else this.#refused(host, error);
      return;
    }
    const { clusterId } = host;
    if (clusterId === undefined || log.identity.phase !== "blank") {
      return this.#run(host, log, environment, label);
    }
    // As in openNode, a node whose log was set aside records its cluster id before doing anything
    // else.
    log.setIdentity({ ...log.identity, clusterId, phase: "lost" }, () => {
      if (host.life === null && environment.alive) this.#run(host, log, environment, label);
    });
  }

  /**
   * Handles an untrusted log as openNode does: the node starts a new log and waits to be
   * readmitted.
   */
  #setsAside(host: Host, error: unknown): boolean {
    if (!(error instanceof LogUntrustedError) || !this.#isHurt(host) || this.#founders.length < 2)
      return false;
    this.coverage.add("logs set aside");
    this.note(host, `sets its log aside: ${error.message}`);
    const { disk } = host.faults;
    const stored = clusterOn(disk);
    host.clusterId = stored === undefined ? (host.clusterId ?? null) : stored;
    disk.wipe();
    host.store.wipe();
    this.#lost(host);
    return true;
  }

  #isHurt({ id, isInjured, rollbackWitness }: Host): boolean {
    return isInjured || rollbackWitness !== null || !this.atlas.isWhole(id);
  }

  #run(host: Host, log: SegmentedLog, environment: SimEnvironment, label: string): void {
    const { seed } = this.#options;
    host.faults.restarted();
    host.isInjured = false;
    this.atlas.foundWhole(host.id);
    if (host.rollbackWitness === null) host.incarnation = log.identity.incarnation;
    this.#lookWhoIsTakenIn();
    const transport = this.network.transport(host.id, log.identity.incarnation);
    const engine = new SimEngine(
      host.store,
      environment,
      new Prng(seed, `machine${label}`),
      host.engineVersion,
    );
    const dropped = log.firstIndex() - 1;
    if (host.store.recover({ index: dropped, term: log.term(dropped) })) {
      this.coverage.add("installations finished at a start");
    }
    const view = new LiveView(host, log, engine);
    const fetcher = new SimFetcher({
      environment,
      random: new Prng(seed, `fetcher${label}`),
      store: host.store,
      sourceOf: (from) => this.#source(from, host.id),
      waited: () => this.coverage.add("snapshots during a loan"),
      damaged: (from, id, reason) =>
        this.host(from).life?.node.quarantine({ id, cause: "corrupt", reason }),
    });
    const logger = new SimLogger(this.lines, () => this.#stamp(host));
    const config = this.#configOf(host);
    // The worst case: an operator repeats balsa found whenever a directory is empty.
    const founding = { obstacle: null, check() {}, remove() {} };
    const parts = { log, engine, transport, fetcher, environment, logger, founding };
    const node = new Node(config, { ...parts, contentReader: engine, checker: engine });
    node.onHalt = (error) => this.#halted(host, error);
    host.life = { node, log, environment, transport, engine, view };
    host.paused = false;
    this.guard(() => this.referee.started(view, log.hardState));
    watchLog(this, view, log);
    engine.onContentRead = () => this.coverage.add("contents read");
    engine.onApplied = ({ index }) => {
      this.trace.event("applied", this.scheduler.nowMs, host.id, index);
      const digest = this.atlas.isDataChanged(host.id) ? null : host.store.digest();
      this.guard(() => this.referee.applied(view, index, digest));
    };
    engine.onCovered = (name) => this.coverage.add(name);
    engine.onChanged = () => this.coverage.add("changes from outside found");
    engine.onHealth = () => this.#checkChangedData(host);
    engine.onRecovered = () => this.coverage.add("databases recovered");
    engine.onReplaced = (mark, how) => {
      this.#checkChangedData(host);
      if (how === "install") return;
      this.coverage.add("databases exchanged");
      this.referee.exchanged(view, mark.index);
    };
    node.start();
  }

  #configOf({ id, joins, engineVersion }: Host) {
    return checkOptions(
      {
        id,
        dir: "simulated",
        peers: new Map(this.#founders.map((founder) => [founder, `node${founder}:1`])),
        join: joins,
        readLease: this.readLease,
        advertise: `node${id}:1`,
        // The tail is short, so that a node that was down for a while needs a snapshot.
        logTailEntries: this.#tailEntries,
        logKeepHours: this.#keepMs / 3_600_000,
        // This results in several content checks per run.
        contentCheckHours: 1_500 / 3_600_000,
      },
      engineVersion,
    );
  }

  #startLater(host: Host, delayMs: number): void {
    this.scheduler.after(delayMs, () => this.start(host));
  }

  #stamp({ id }: Host): string {
    return `${this.scheduler.nowMs.toFixed(1)} n${id}`;
  }

  note(host: Host, what: string): void {
    this.lines.push(`${this.#stamp(host)} --- ${what}`);
  }

  /**
   * Ends the process, either by killing it or by cutting its machine's power, which may lose
   * unsynced data.
   */
  end(host: Host, how: "killed" | "power cut"): void {
    const { life } = host;
    if (life === null) return;
    this.note(host, how);
    host.life = null;
    life.environment.alive = false;
    this.network.down(life.transport, "crashed");
    if (life.engine.hasLoans)
      this.coverage.add(how === "killed" ? "kills during a loan" : "power cuts during a loan");
    life.engine.die();
    if (how === "killed") host.faults.disk.kill();
    else this.#losePower(host);
  }

  #losePower(host: Host): void {
    host.faults.powerCut();
    host.store.crashed();
    this.#checkChangedData(host);
  }

  // --- damage ------------------------------------------------------------------------------------

  /** Replaces the disk of a stopped node. */
  wipe(host: Host): void {
    this.note(host, "new disk");
    host.faults.disk.wipe();
    host.store.wipe();
    host.clusterId = undefined;
    // Without --join, a single founder would bootstrap a second cluster.
    if (this.#founders.length === 1) host.joins = true;
    this.#lost(host);
    host.wipedAt = this.referee.ledger.length;
  }

  /** Replaces the directory of a stopped node with an older copy. */
  restore(host: Host, disk: SimulatedDisk, database: SimSnapshot, witness: SimTransport): void {
    this.note(host, "an older copy is restored");
    host.faults.disk.restore(disk);
    host.store.wipe();
    host.store.keep(database);
    host.store.install(database.mark);
    this.#lost(host);
    host.rollbackWitness = witness;
    this.network.onlyHellos.add(host.id);
  }

  /** Corrupts a durable sector of the node's log. Returns false if there is none yet. */
  rot(host: Host, kind: Rot): boolean {
    if (!host.faults.rot(kind)) return false;
    this.note(host, `rot: ${kind}`);
    this.atlas.suspect(host.id);
    return true;
  }

  /** Modifies the node's database externally. Returns false if that is not possible right now. */
  changeData(host: Host): boolean {
    if (!host.store.changeData()) return false;
    this.note(host, "the database was modified externally");
    this.atlas.dataChanged(host.id);
    return true;
  }

  #checkChangedData(host: Host): void {
    if (this.atlas.isDataChanged(host.id) && !host.store.isDataChanged) this.atlas.healed(host.id);
  }

  /** Records that the node has lost its disk. */
  #lost(host: Host): void {
    this.victimFaults += 1;
    host.incarnation = "";
    host.wipedAt = 0;
    host.rollbackWitness = null;
    this.network.onlyHellos.delete(host.id);
    this.atlas.lost(host.id);
    this.atlas.healed(host.id);
    this.referee.damaged(host.id);
    this.#lookWhoIsTakenIn();
  }

  /**
   * A node no longer counts as lost once the configuration has its new incarnation or no longer
   * contains it.
   */
  #lookWhoIsTakenIn(): void {
    const { configurations, isLastChangeKnown } = this.referee;
    const { configuration } = configurations.last;
    const { voters, outgoing, learners, records } = configuration;
    for (const { id, incarnation } of this.hosts) {
      const isMember = [voters, outgoing, learners].some((ids) => ids.includes(id));
      const known = records.find((record) => record.id === id)?.incarnation;
      const isLost = isMember && known !== incarnation;
      if (isLost && known !== undefined) this.atlas.lost(id);
      else if (!isLost && isLastChangeKnown) this.atlas.takenIn(id);
    }
  }

  pause(host: Host, how: "alone" | "with its clock" = "alone"): void {
    if (host.life === null || host.paused) return;
    if (how === "with its clock") {
      this.coverage.add("clocks frozen");
      host.life.environment.freeze();
    }
    host.paused = true;
    host.life.environment.pause();
    host.life.transport.held = [];
  }

  resume(host: Host): void {
    if (host.life === null || !host.paused) return;
    host.paused = false;
    const { environment, transport } = host.life;
    environment.resume();
    const held = transport.held ?? [];
    transport.held = null;
    for (const deliver of held) this.scheduler.after(0, () => environment.run(deliver));
  }

  // --- disk failures -----------------------------------------------------------------------------

  /** A node may halt only after a failed write or corruption. */
  #halted(host: Host, error: Error): void {
    // The other voters have only copies, so an operator must decide.
    const isDivided = error.message.includes("no majority of the voters agrees");
    if (isDivided && this.atlas.isDataChanged(host.id)) return this.replaceByHand(host);
    const isRefused = host.faults.refusals.EIO > 0;
    const isHurt = isRefused || this.#isHurt(host);
    const isExpected = error instanceof LogUntrustedError && isHurt;
    if (!isExpected) return this.fail(error);
    if (isRefused) host.isInjured = true;
    this.coverage.add("halts expected");
    // The node first responds to its callers and writes its marker. Then the process exits or the
    // machine reboots.
    this.scheduler.after(5, () => {
      this.end(host, this.#random.chance(0.5) ? "killed" : "power cut");
      this.#startLater(host, 300);
    });
  }

  /**
   * Simulates an operator who empties the node's directory, so that the cluster readmits the node.
   */
  replaceByHand(host: Host): void {
    this.coverage.add("decided by hand");
    this.scheduler.after(5, () => {
      this.end(host, "killed");
      this.wipe(host);
      this.#startLater(host, 300);
    });
  }

  #refused(host: Host, error: unknown): void {
    this.note(host, `does not start: ${error instanceof Error ? error.message : error}`);
    const wasRefused = isOutOfSpace(error) && host.faults.isFull;
    const isExpected = wasRefused || (error instanceof LogUntrustedError && this.#isHurt(host));
    if (!isExpected) return this.fail(error);
    this.coverage.add("starts refused");
    // A single founder does not know about later members, so the operator replaces it.
    if (error instanceof LogCorruptionError && this.#founders.length === 1) this.wipe(host);
    // The operator restarts the machine and removes an incomplete marker.
    if (!wasRefused) {
      this.#losePower(host);
      const { disk } = host.faults;
      const isTorn = String(error).includes("cannot be read");
      if (isTorn && disk.paths().includes(MARKER)) disk.removeNow(MARKER);
    }
    this.#startLater(host, 500);
  }

  // --- reporting to the checkers -----------------------------------------------------------------

  #watchCore(raft: Raft): void {
    const view = this.host(raft.status().id).life?.view;
    if (view === undefined) return;
    view.raft = raft;
    const take = raft.takeEffects.bind(raft);
    raft.takeEffects = () => {
      const effects = take();
      if (effects !== null) this.#stepped(view, effects);
      return effects;
    };
  }

  #stepped(view: LiveView, effects: Effects): void {
    const { changed, persist } = effects;
    if (changed !== null) {
      const { role, currentTerm, commitIndex } = changed;
      this.trace.event(role, this.scheduler.nowMs, view.id, currentTerm, commitIndex);
    }
    for (const entry of persist?.entries ?? []) {
      if (entry.kind === "configuration") this.#proposedChanges.push(entry);
    }
    const before = this.referee.configurations.length;
    this.guard(() => view.during(effects, () => this.referee.stepped(view, effects)));
    if (this.referee.configurations.length > before) this.#lookWhoIsTakenIn();
  }

  #source(from: NodeId, to: NodeId): Store | null {
    const { life, paused, store } = this.host(from);
    if (life === null || paused || !this.network.connects(from, to)) return null;
    // A copy of a changed database would exceed the damage that the cluster can survive.
    const mayGive = whyNotSource(life.node.status()) === null && !this.atlas.isDataChanged(from);
    return mayGive ? store : null;
  }

  fail(error: unknown): void {
    this.error ??= error;
  }

  guard(look: () => void): void {
    try {
      look();
    } catch (error) {
      // A checker may be the first to read corrupted bytes. The log reports them too.
      if (!(error instanceof LogUntrustedError)) this.fail(error);
    }
  }
}

/**
 * Returns the cluster id stored on the disk, null if there is none, or undefined if the identity is
 * unreadable.
 */
function clusterOn(disk: SimulatedDisk): string | null | undefined {
  try {
    return loadIdentity(disk, "log")?.identity.clusterId;
  } catch {
    return undefined;
  }
}
