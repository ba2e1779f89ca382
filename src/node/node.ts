/**
 * A cluster node. It creates and connects the components described in README.md and implements
 * `NodeService`.
 */

import { type Failure, failure } from "../model/errors.ts";
import type { Problem } from "../model/problems.ts";
import { type ClusterSettings, DEFAULT_SETTINGS } from "../model/settings.ts";
import { NO_USERS, type Users } from "../model/users.ts";
import type { EngineState } from "../ports/engine.ts";
import type { LocalStatus, NodeService } from "../ports/node-service.ts";
import type { RaftStatus } from "../raft/effect.ts";
import { type LogIndex, NO_NODE, type NodeId } from "../raft/entry.ts";
import { voterIds } from "../raft/quorum.ts";
import type { Raft } from "../raft/raft.ts";
import { toError } from "../std/error-message.ts";
import { NodeActivity } from "./activity.ts";
import { AdmissionControl } from "./admission.ts";
import { Availability } from "./availability.ts";
import type { NodeConfig, NodeParts } from "./config.ts";
import { Failover } from "./consensus/failover.ts";
import { DRAIN_MS_MAX, Handover } from "./consensus/handover.ts";
import { incomingMessages } from "./consensus/incoming-messages.ts";
import { RaftLoop } from "./consensus/raft-loop.ts";
import { restoreRaft, tickMs } from "./consensus/restore-raft.ts";
import { DiskSpace } from "./disk-space.ts";
import { AdminRequests } from "./membership/admin-requests.ts";
import { EngineVersions } from "./membership/engine-versions.ts";
import { Members } from "./membership/members.ts";
import { PeerDirectory } from "./membership/peer-directory.ts";
import { transportHandlers } from "./membership/transport-handlers.ts";
import { type NodeGauges, NodeMetrics } from "./node-metrics.ts";
import {
  describeNode,
  helloOf,
  idleStatus,
  notServingProblem,
  ReplicaLag,
  StuckFollowers,
} from "./node-status.ts";
import { LocalGate } from "./read/local-gate.ts";
import { ReadGate } from "./read/read-gate.ts";
import { reportTerm } from "./read/read-quorum.ts";
import { Reads } from "./read/reads.ts";
import { Watches } from "./read/watches.ts";
import { refuseCheck } from "./repair/content-check.ts";
import type { DatabaseRepair } from "./repair/database-repair.ts";
import { IntegrityMonitor } from "./repair/integrity-monitor.ts";
import { StorageMaintenance } from "./snapshot/storage-maintenance.ts";
import { LogClock } from "./time/log-clock.ts";
import { catchingUp, notLeader, notReady, notServing, refuseVacuum } from "./unavailable-errors.ts";
import { Proposals } from "./write/proposals.ts";
import { Writes } from "./write/writes.ts";
import { WriterDriver } from "./writer-driver/writer-driver.ts";

/** How often a stopping node checks whether its reads have finished. */
const READS_POLL_MS = 5;

export class Node implements NodeService {
  /**
   * Called when the node halts on a fatal error, such as a violated invariant or a disk failure.
   * Set it before start().
   */
  onHalt: (error: Error) => void = () => {};
  /** Takes a database out of service. */
  readonly quarantine: WriterDriver["quarantine"] = (request) => this.#driver.quarantine(request);
  readonly reloadWriter = (): void => this.#driver.reload();

  readonly metrics: NodeMetrics;
  readonly activity: NodeActivity;
  readonly localGate: LocalGate;
  readonly #config: NodeConfig;
  readonly #parts: NodeParts;

  // Consensus.
  readonly #raft: RaftLoop;
  readonly #failover: Failover;
  readonly #handover: Handover;
  readonly #clock: LogClock;
  // Writes and reads.
  readonly #admission: AdmissionControl;
  readonly #writes: Writes;
  readonly #driver: WriterDriver;
  readonly #proposals: Proposals;
  readonly #reads: Reads;
  readonly #gate: ReadGate;
  readonly #watches: Watches;
  // Members.
  readonly #peers: PeerDirectory;
  readonly #members: Members;
  readonly #versions: EngineVersions;
  readonly #admin: AdminRequests;
  // Storage.
  readonly #storage: StorageMaintenance;
  readonly #integrity: IntegrityMonitor;
  readonly #disk: DiskSpace;

  readonly #lag = new ReplicaLag();
  readonly #stuck = new StuckFollowers();
  readonly #subscribers = new Set<(status: LocalStatus) => void>();
  /** The state of the database when the writer first started, or null until then. */
  #engineState: EngineState | null = null;
  /** The cluster settings, or null until the database is open. */
  #settings: ClusterSettings | null = null;
  /** The term in which this node is the leader, or null if it is not the leader. */
  #leadingTerm: number | null = null;
  /** The role, leader and term when subscribers were last notified. */
  #leadership: string | null = null;
  readonly #availability: Availability;
  /** The log's commit index at startup if the databases were empty then, and otherwise 0. */
  #rebuildIndex: LogIndex = 0;
  /** Whether the node was catching up when subscribers were last notified. */
  #wasCatchingUp = true;
  /** Whether the node is about to stop, and only finishes the reads that it has accepted. */
  #isFinishingReads = false;
  #stopped = false;

  constructor(config: NodeConfig, parts: NodeParts) {
    const { log, engine, transport, environment, logger } = parts;
    const { id } = config;
    this.#config = config;
    this.#parts = parts;
    this.metrics = new NodeMetrics(environment);
    this.#availability = new Availability(logger, () => this.#notify());
    this.#admission = new AdmissionControl(config.limits);
    this.#peers = new PeerDirectory(config, (all) => transport.setPeers(all), parts.peerVersions);
    const raft = new RaftLoop({
      log,
      transport,
      environment,
      idleStatus: () => idleStatus(id, this.#members.identity.members),
      diskFacts: () => ({ ...this.#disk.facts, heldImages: this.#integrity.databases.heldImages }),
      expectsEntry: () => this.#driver.leader.isBusy,
      revealed: () => this.#driver.revealed,
    });
    this.#raft = raft;
    this.#clock = new LogClock({ id, environment, logger, raft });
    const handleFailure = (why: Failure) => this.#integrity.databases.handleFailure(why);
    this.#proposals = new Proposals({
      handleFailure,
      raft: this.#raft,
      metrics: this.metrics,
      notLeader: () => this.#notLeader(),
      barrier: (waiter) => this.#gate.barrier(waiter),
    });
    this.#driver = this.#createWriterDriver();
    const clusterId = () => this.#members.identity.clusterId;
    this.#gate = new ReadGate({ environment, config, clusterId, raft, driver: this.#driver });
    const refuseRead = () => this.#refuseRead();
    this.#writes = new Writes({
      config,
      environment,
      logger,
      driver: this.#driver,
      admission: this.#admission,
      metrics: this.metrics,
      gate: this.#gate,
      readers: engine.readers,
      refuseWrite: () => this.#refuseWrite(),
      refuseRead,
      handleFailure,
      engine,
      log,
      refuseRepair: (name) => this.#integrity.databases.refuseRepair(name),
    });
    const reading = { id, environment, gate: this.#gate, driver: this.#driver, refuseRead };
    this.localGate = new LocalGate({ ...reading, handleFailure });
    this.#watches = new Watches(reading);
    this.#reads = new Reads({
      ...reading,
      handleFailure,
      config,
      admission: this.#admission,
      metrics: this.metrics,
      readers: engine.readers,
    });
    this.activity = this.#createActivity();
    this.#members = this.#createMembers();
    this.#versions = this.#createEngineVersions();
    this.#disk = this.#createDiskSpace();
    this.#handover = this.#createHandover();
    this.#failover = this.#createFailover();
    this.#admin = this.#createAdminRequests();
    this.#storage = this.#createStorageMaintenance();
    this.#integrity = this.#createIntegrityMonitor();
  }

  // --- components --------------------------------------------------------------------------------

  #createMembers(): Members {
    return new Members(this.#config, this.#parts, {
      peers: this.#peers,
      raft: this.#raft,
      driver: this.#driver,
      availability: this.#availability,
      isStopped: () => this.#stopped,
      notLeader: () => this.#notLeader(),
      formed: () => this.#startRaft(),
      withdraw: this.#withdraw,
      images: () => this.#integrity.databases,
    });
  }

  #createWriterDriver(): WriterDriver {
    const { log, engine, environment, logger } = this.#parts;
    return new WriterDriver({
      engine,
      log,
      environment,
      logger,
      proposals: this.#proposals,
      clock: this.#clock,
      writeDeadlineMs: this.#config.writeDeadlineMs,
      procedureDeadlineMs: this.#config.procedureDeadlineMs,
      isReadLocally: this.#config.isReadLocally,
      admit: (entries) => this.#integrity.contents.admit(entries),
      isLowOnSpace: () => this.#disk.isLow,
      memoryBytes: () => this.#peers.leastMemoryBytes(this.#config.limits.memoryBytes),
      idOf: (request) => this.activity.idOf(request),
      followUp: (database, batch) => this.#writes.followUp(database, batch),
      checkStatistics: (database, batch) => this.#writes.statisticsChecks.add(database, batch),
      events: {
        applied: (index, tables) => {
          this.#lag.applied(index);
          if (this.#wasCatchingUp && !this.#isCatchingUp) this.#notify();
          this.#gate.applied(index);
          this.#watches.applied(index, tables);
        },
        loanAdvanced: () => this.#gate.applied(this.#driver.readable),
        checkpointed: (index) => this.#storage.checkpointed(index),
        settings: (settings) => {
          const before = this.#settings?.users;
          this.#settings = settings;
          // A removed user's calls must be terminated before any read can see newer data.
          if (settings.users !== before) this.#notify();
          this.#versions.applied(settings.engineVersion);
        },
        suspended: () => this.localGate.update(false),
        opened: (state) => {
          this.localGate.update(state.changed === undefined);
          this.#watches.applied(state.appliedIndex, null);
          this.#integrity.resync.opened(state);
          this.#integrity.databases.writerReplaced();
        },
        health: (health) => this.#integrity.databases.changed(health),
        diverged: (mismatch) => {
          if (mismatch.isUnknown !== true) this.metrics.digestMismatches += 1;
          this.#integrity.resync.diverged(mismatch);
        },
        externallyChanged: (what) => {
          // If the whole directory is gone, a repair would create a database without a log.
          if (log.checkFiles()) this.#integrity.resync.externallyChanged(what);
        },
        spaceUsed: (bytes) => this.#disk.spaceUsed(bytes),
        restarted: (cause) => this.metrics.writerRestarts.add(cause),
        paused: (why) => {
          this.#disk.writerPaused(why);
          this.#gate.applyPaused(why);
        },
        broken: (error) => this.#halt(error),
      },
    });
  }

  #createActivity(): NodeActivity {
    const { environment, engine } = this.#parts;
    const queues = {
      writer: this.#driver.leader.activity,
      proposals: this.#proposals,
      gate: this.#gate,
    };
    return new NodeActivity({
      id: this.#config.id,
      environment,
      readers: engine.readers,
      ...queues,
    });
  }

  #createEngineVersions(): EngineVersions {
    const { environment, logger } = this.#parts;
    const { id, engineVersion, electionMs } = this.#config;
    return new EngineVersions({
      id,
      engineVersion,
      electionMs,
      environment,
      logger,
      peers: this.#peers,
      raft: this.#raft,
      writes: this.#writes,
      handOver: this.#handOver,
    });
  }

  readonly #handOver = (to: NodeId): void => {
    if (!this.#handover.isInProgress) this.#handover.to(to, this.#config.electionMs, () => {});
  };

  #createDiskSpace(): DiskSpace {
    const { environment, logger, log, disk } = this.#parts;
    const { id, dir, minFreeBytes, electionMs } = this.#config;
    return new DiskSpace({
      id,
      dir,
      minFreeBytes,
      electionMs,
      environment,
      logger,
      log,
      disk,
      raft: this.#raft,
      isConnected: (peer) => this.#peers.isConnected(peer),
      largest: () => this.#parts.engine.largest ?? [],
      limit: (limit) => this.#driver.limitSpace(limit),
      runsClusterVersion: (peer) => this.#versions.runsClusterVersion(peer),
      refuse: (why) => this.#driver.leader.rejectWaiting(why),
    });
  }

  #createHandover(): Handover {
    return new Handover({
      environment: this.#parts.environment,
      raft: this.#raft,
      writer: this.#driver.leader,
      notLeader: () => this.#notLeader(),
      hasSpace: (peer) => this.#disk.hasSpace(peer),
      runsClusterVersion: (peer) => this.#versions.runsClusterVersion(peer),
    });
  }

  #createFailover(): Failover {
    return new Failover({
      id: this.#config.id,
      environment: this.#parts.environment,
      raft: this.#raft,
      mayLead: (dead) =>
        this.#integrity.resync.mayLead && this.#versions.mayLead() && this.#disk.mayLead(dead),
    });
  }

  #createAdminRequests(): AdminRequests {
    return new AdminRequests({
      id: this.#config.id,
      environment: this.#parts.environment,
      raft: this.#raft,
      peers: this.#peers,
      membership: this.#members.membership,
      handover: this.#handover,
      versions: this.#versions,
      writes: this.#writes,
      users: () => this.users() ?? NO_USERS,
      refusal: () =>
        this.#refuseRequest() ?? (this.#leadingTerm === null ? this.#notLeader() : null),
    });
  }

  #createStorageMaintenance(): StorageMaintenance {
    const { environment, logger, log, engine, fetcher, compactor } = this.#parts;
    return new StorageMaintenance({
      limits: this.#config.log,
      environment,
      logger,
      log,
      engine,
      fetcher,
      compactor,
      raft: this.#raft,
      driver: this.#driver,
      archiveHold: () => (this.#disk.isNearlyLow ? null : (this.#parts.archiveHold?.() ?? null)),
      isDiskTight: () => this.#disk.isTight,
      hasImages: () => this.#integrity.databases.imageCount > 0,
      replaced: () => this.#integrity.replaced(),
      refuseVacuum: () => this.#refuseRequest() ?? refuseVacuum(this.#raft.status()),
      pause: (why) => {
        this.#gate.applyPaused(why);
        const isAbstaining = why !== null || !this.#integrity.resync.mayLead;
        this.#raft.step({ kind: "abstain", isAbstaining });
      },
      broken: (error) => this.#halt(error),
    });
  }

  #createIntegrityMonitor(): IntegrityMonitor {
    const { environment, logger, engine, transport, fetcher, checker, contentReader } = this.#parts;
    const { id, electionMs, contentCheckMs } = this.#config;
    const runsClusterVersion = (voter: NodeId) => this.#versions.runsClusterVersion(voter);
    return new IntegrityMonitor({
      ...{ id, electionMs, contentCheckMs, environment, logger },
      ...{ transport, fetcher, checker, contentReader },
      confirmedCopies: this.#parts.confirmedCopies,
      engine,
      peers: this.#peers,
      raft: this.#raft,
      driver: this.#driver,
      writes: this.#writes,
      clusterId: () => this.#members.identity.clusterId,
      isServing: () => this.#refuseRequest() === null,
      stopServing: () => this.#refuseAll(this.#notServing()),
      setUnavailable: (reason) => this.#availability.set("repair", reason),
      restore: (sources, atLeast) => this.#storage.repair(sources, atLeast),
      handOver: this.#handOver,
      halt: (error) => this.#halt(error),
      refuseCheck: () => {
        const isUniform = voterIds(this.#raft.status().configuration).every(runsClusterVersion);
        return this.#refuseWrite() ?? refuseCheck(this.#disk.isLow, isUniform);
      },
      resumeApplying: () => this.#driver.applicable(this.#driver.applicableIndex),
      countMismatch: () => {
        this.metrics.digestMismatches += 1;
      },
    });
  }

  // --- starting ----------------------------------------------------------------------------------

  start(): void {
    const { transport, log } = this.#parts;
    log.onFailure = (error) => this.#halt(error);
    const shared = { peers: this.#peers, raft: this.#raft, rollbacks: this.#members.rollbacks };
    const received = incomingMessages(this.#parts, {
      ...{ ...shared, disk: this.#disk, clock: this.#clock, lag: this.#lag, driver: this.#driver },
      hasLeftRaft: () => this.#hasLeftRaft,
      withdraw: this.#withdraw,
    });
    const handlers = transportHandlers({
      ...shared,
      formation: this.#members.formation,
      trust: this.#members.trust,
      others: this.#members.others,
      failover: this.#failover,
      identity: () => this.#members.identity,
      received,
      finding: (from, finding) => this.#integrity.received(from, finding),
      contentReport: (from, report) => this.#integrity.contents.received(from, report),
      removed: (index) => this.#members.membership.removed(index),
      moved: (address) => this.#members.membership.moved(address),
    });
    transport.start(handlers, () =>
      helloOf(this.#config, this.#members.identity, this.#members.rollbacks.known()),
    );
    this.#driver.start((state) => {
      this.#engineState = state;
      if (state.appliedIndex === 0) this.#rebuildIndex = log.hardState.commitIndex;
      this.#startRaft();
    });
    this.#members.formation.start();
    this.#disk.start();
  }

  /** Starts Raft once the cluster is formed and the database is open. */
  #startRaft(): void {
    const state = this.#engineState;
    const isFormed = this.#members.identity.phase === "formed";
    if (!isFormed || state === null || this.#raft.isStarted || this.#stopped) return;
    const { log, environment } = this.#parts;
    let core: Raft;
    try {
      core = restoreRaft(this.#config, this.#members.identity, log, state, environment);
    } catch (error) {
      return this.#halt(toError(error));
    }
    this.#raft.start(core, {
      applicable: (index) => this.#driver.applicable(index),
      readStates: (states) => this.#gate.readStates(states),
      readsDropped: (contexts) => this.#gate.readsDropped(contexts),
      changed: (status) => this.#raftChanged(status),
      fetchSnapshot: (request) => this.#storage.catchUp(request),
      install: (snapshot) => this.#storage.install(snapshot),
      broken: (error) => this.#halt(toError(error)),
    });
    this.#integrity.checkMembers();
    this.#raft.tickEvery(tickMs(this.#config), (lateMs) => this.#sweep(lateMs));
    this.#gate.start();
    if (!this.#integrity.resync.mayLead) this.#raft.step({ kind: "abstain", isAbstaining: true });
    this.#members.membership.changed(this.#raft.status());
    this.#members.revocations.sweep();
    this.#versions.started();
    // A single node needs no election timeout.
    if (this.#members.identity.members.length === 1) this.#raft.step({ kind: "campaign" });
    this.#members.others.sweep();
    this.#members.rollbacks.sweep();
    this.#notify();
  }

  #sweep(lateMs: number): void {
    this.metrics.eventLoopDelayMs = Math.max(this.metrics.eventLoopDelayMs, lateMs);
    const nowMs = this.#parts.environment.monotonicMs();
    this.#proposals.expire(nowMs);
    this.#stuck.observe(this.#raft.progress(), this.#raft.status().commitIndex, nowMs);
    this.#watches.sweep();
    this.#storage.sweep();
    this.#writes.sweep();
    this.#members.membership.sweep();
    this.#members.trust.sweep();
    this.#members.revocations.sweep();
    this.#versions.sweep();
    this.#integrity.sweep();
    this.#members.others.sweep();
    this.#members.rollbacks.sweep();
  }

  // --- Raft status changes -----------------------------------------------------------------------

  /** Called for each commit, and when the role, the term or the configuration changes. */
  #raftChanged(status: RaftStatus): void {
    this.#members.membership.changed(status);
    const term = status.role === "leader" ? status.currentTerm : null;
    const before = this.#leadingTerm;
    if (before !== null && before !== term) {
      this.#leadingTerm = null;
      this.#proposals.leadershipLost();
      this.#driver.follow(this.#notLeader(), this.#handover.isUndecided);
    }
    this.#proposals.committed(status.commitIndex, (index) => this.#storage.termAt(index));
    if (term !== null && before !== term) {
      this.#leadingTerm = term;
      this.#driver.lead({ index: status.lastIndex, term });
    }
    const leadership = `${status.role}/${status.leader}/${status.currentTerm}`;
    if (leadership !== this.#leadership) {
      this.#leadership = leadership;
      this.#leadershipChanged(status);
    }
  }

  #leadershipChanged(status: RaftStatus): void {
    this.#failover.changed(status);
    // This node may be elected next, so it applies its backlog during the election.
    if (status.leader === NO_NODE) this.#driver.expedite();
    // The response has the leader's commit index, without which the lag is unknown.
    else if (status.role !== "leader") this.#gate.confirm();
    this.#members.formation.leaderChanged(status.leader !== NO_NODE);
    this.#handover.changed(status);
    this.#versions.sweep();
    this.#notify();
  }

  // --- requests ----------------------------------------------------------------------------------

  readonly execute: NodeService["execute"] = (call, sink) => this.#writes.execute(call, sink);
  readonly begin: NodeService["begin"] = (call, sink) => this.#writes.begin(call, sink);
  readonly query: NodeService["query"] = (call, sink) => this.#reads.query(call, sink);
  readonly awaitChange: NodeService["awaitChange"] = (call, sink) => this.#watches.add(call, sink);
  readonly reportTerm: NodeService["reportTerm"] = () =>
    reportTerm(this.#members.identity, this.#hasLeftRaft ? null : this.#raft.status());

  readonly changeMembers: NodeService["changeMembers"] = (call, sink) =>
    this.#admin.changeMembers(call, sink);
  readonly vouch: NodeService["vouch"] = (ids) => this.#members.trust.vouch(ids);
  readonly transferLeadership: NodeService["transferLeadership"] = (call, sink) =>
    this.#admin.transferLeadership(call, sink);
  readonly set: NodeService["set"] = (call, sink) => this.#admin.set(call, sink);
  readonly upgrade: NodeService["upgrade"] = (call, sink) => this.#admin.upgrade(call, sink);
  readonly beginCheck: NodeService["beginCheck"] = (request, sink) =>
    this.#integrity.contents.request(request, sink);
  readonly checkResult: NodeService["checkResult"] = (at) => this.#integrity.contents.result(at);
  readonly vacuum: NodeService["vacuum"] = (sink) => this.#storage.vacuum(sink);

  readonly overloaded: NodeService["overloaded"] = (kind, user) => {
    const isRefused = kind === "write" && (this.#leadingTerm === null || this.#refuseWrite());
    const full = isRefused ? null : this.#admission.full(kind, user);
    // The caller rejects the request before it reaches the node, so count it here.
    if (full !== null) this.metrics.answered(kind, full);
    return full;
  };

  readonly leaderElsewhere: NodeService["leaderElsewhere"] = () => {
    if (this.#leadingTerm !== null || this.#refuseRequest() !== null) return null;
    const { leader } = this.#raft.status();
    const { id, advertise } = this.#config;
    const address = leader === NO_NODE || leader === id ? null : this.#peers.addressOf(leader);
    return address === advertise ? null : address;
  };

  /** Returns the error to reject writes with, or null if this node is accepting writes. */
  #refuseWrite(): Failure | null {
    if (this.#isOutOfService) return this.#notServing();
    if (this.#leadingTerm === null && !this.#handover.isUndecided) return this.#notLeader();
    return this.#versions.refusal() ?? this.#disk.refusal();
  }

  /** Returns the error to reject requests with, or null if this node is a running member. */
  #refuseRequest(): Failure | null {
    if (this.#isOutOfService || this.#members.membership.isRemoved) return this.#notServing();
    return this.#raft.isStarted ? null : notReady(this.#availability.reason, this.status());
  }

  /** Returns the error to reject reads with, or null if this node is serving reads. */
  #refuseRead(): Failure | null {
    if (this.#isFinishingReads) return notServing(null, true);
    return this.#refuseRequest() ?? this.refuseIncomplete();
  }

  refuseIncomplete(): Failure | null {
    if (!this.#isCatchingUp) return null;
    return this.#refuseRequest() ?? catchingUp(this.#driver.applied, this.joinIndex);
  }

  /** The entry that this node must apply before it serves reads. See `Members.joinIndex`. */
  get joinIndex(): LogIndex {
    return Math.max(this.#members.joinIndex, this.#rebuildIndex);
  }

  get #isCatchingUp(): boolean {
    return this.#driver.applied < this.joinIndex;
  }

  get #isOutOfService(): boolean {
    return this.#stopped || this.#availability.isOutOfService;
  }

  get #hasLeftRaft(): boolean {
    return this.#stopped || this.#availability.has("withdrawn");
  }

  /** Why this node is not serving, or null if it is. */
  get #reason(): string | null {
    const reason = this.#availability.reason ?? this.#disk.unavailableReason;
    // It is normal for a founding member to wait for the first entry.
    if (reason !== null || !this.#raft.isStarted || this.joinIndex === 1) return reason;
    return this.#isCatchingUp ? catchingUp(this.#driver.applied, this.joinIndex).message : null;
  }

  #notServing(): Failure {
    return notServing(this.#reason, this.#stopped && !this.#availability.has("halted"));
  }

  #notLeader(): Failure {
    if (!this.#raft.isStarted) return notReady(this.#availability.reason, this.status());
    return notLeader(this.#raft.status(), (id) => this.#peers.addressOf(id));
  }

  // --- status ------------------------------------------------------------------------------------

  status(): LocalStatus {
    const raft = this.#raft.status();
    const lagMs = this.#leadingTerm ? 0 : this.#lag.lagMs(this.#parts.environment.monotonicMs());
    return describeNode({
      proceduresVersion: this.#parts.proceduresVersion?.() ?? null,
      config: this.#config,
      identity: this.#members.identity,
      raft: this.#availability.has("withdrawn")
        ? { ...raft, role: "follower", leader: NO_NODE }
        : raft,
      phase: this.#availability.has("halted")
        ? "halted"
        : this.#raft.isStarted
          ? "running"
          : "waiting",
      driver: this.#driver,
      lagMs: this.#isCatchingUp ? -1 : lagMs,
      databaseBytes: this.#parts.engine.readers.databaseBytes(),
      feeds: this.#parts.engine.feeds,
      peers: this.#peers,
      progress: this.#raft.progress(),
      stuck: this.#stuck,
      unavailableReason: this.#reason,
      settings: this.#settings ?? DEFAULT_SETTINGS,
    });
  }

  problems(): Problem[] {
    if (this.#parts.log.missingFile !== null) return this.#disk.problems();
    const reason = this.#reason === this.#disk.unavailableReason ? null : this.#reason;
    return [
      ...(reason === null ? [] : [notServingProblem(this.#config.id, reason)]),
      ...this.#integrity.databases.problems(),
      ...this.#integrity.contents.problems(),
      ...this.#members.others.problems(),
      ...this.#members.trust.problems(),
      ...this.#clock.problems(this.#parts.environment.monotonicMs()),
      ...this.#disk.problems(),
      ...this.activity.problems(),
      ...this.#driver.problems(this.#config.id),
      ...(this.#parts.problems?.() ?? []),
    ];
  }

  users(): Users | null {
    return this.#settings?.users ?? null;
  }

  get isRemoved(): boolean {
    return this.#members.membership.isRemoved;
  }

  /**
   * The log index at which this node last fetched a database from another node, or 0 if it never
   * has.
   */
  get originIndex(): number {
    return this.#integrity.fetchedIndex;
  }

  /** The state of this node's databases that are, or have been, out of service. */
  get repairs(): Pick<DatabaseRepair, "rebuilt" | "isQuarantined" | "isRepairing"> {
    return this.#integrity.databases;
  }

  isMember(id: NodeId): boolean {
    return this.#members.has(id);
  }

  /** Returns the monitoring values that are not part of the status. */
  gauges(): NodeGauges {
    const clockOffsetMs = this.#clock.offsetMs(this.#parts.environment.monotonicMs());
    return { pending: this.#admission.pending, watches: this.#watches.size, clockOffsetMs };
  }

  /** Returns the HOST:PORT that this node uses to reach a peer, or null if it is unknown. */
  readonly routeTo = (id: NodeId): string | null => this.#peers.routeTo(id);

  readonly watch: NodeService["watch"] = (changed) => {
    this.#subscribers.add(changed);
    return () => this.#subscribers.delete(changed);
  };

  #notify(): void {
    this.#wasCatchingUp = this.#isCatchingUp;
    this.localGate.update();
    if (this.#subscribers.size === 0) return;
    const status = this.status();
    for (const changed of this.#subscribers) changed(status);
  }

  // --- stopping ----------------------------------------------------------------------------------

  /** Fails all pending requests. */
  #refuseAll(why: Failure): void {
    this.#failover.stop();
    this.#gate.abandon(why);
    this.#watches.abandon(why);
    this.#driver.follow(why);
    this.#members.membership.stop(why);
    this.#proposals.abandon(why.code === "CLOSED" ? "CLOSED" : "NOT_SERVING", why.message);
  }

  /**
   * Leaves Raft and stops serving. The process keeps running to report the reason, and the files
   * are left untouched.
   */
  readonly #withdraw = (reason: string): void => {
    if (this.#hasLeftRaft) return;
    this.#leadingTerm = null;
    this.#stopParts();
    this.#availability.set("withdrawn", reason);
    this.#refuseAll(this.#notServing());
  };

  #halt(error: Error): void {
    if (this.#stopped) return;
    this.#stopped = true;
    this.#stopParts();
    const reason = `halted: ${error.message}`;
    this.#availability.set("halted", reason);
    this.#refuseAll(failure("NOT_SERVING", reason));
    if (this.#parts.log.missingFile !== null) {
      // The process keeps running to report the problem. Kill the writer, because a clean shutdown
      // would write to whatever file is now at the database path.
      this.#driver.kill();
      this.#parts.transport.stop(() => {});
    }
    this.onHalt(error);
  }

  #stopParts(): void {
    this.#raft.stop();
    this.#gate.stop();
    this.#storage.stop();
    this.#integrity.databases.stop();
    this.#disk.stop();
    this.#members.formation.stop();
  }

  /**
   * Transfers leadership, fails pending requests, disconnects from the peers, and closes the engine
   * and the log. Other nodes relay requests only to a peer that is connected, so `isDrained` must
   * tell whether the streams that this node owns have ended.
   */
  stop(done: () => void, isDrained = () => true): void {
    if (this.#hasLeftRaft) return this.#end(done);
    const { environment } = this.#parts;
    const untilMs = environment.monotonicMs() + DRAIN_MS_MAX;
    // Read-only transactions and streamed reads get the same time to finish as writes.
    const finishReads = (): void => {
      this.#isFinishingReads = true;
      const isIdle = this.#admission.pending.reads === 0 && isDrained();
      if (isIdle || environment.monotonicMs() >= untilMs) this.#end(done);
      else environment.after(READS_POLL_MS, finishReads);
    };
    this.#handover.start(finishReads);
  }

  #end(done: () => void): void {
    const already = this.#stopped;
    this.#stopped = true;
    this.#stopParts();
    if (!already) this.#refuseAll(failure("CLOSED", "the node is stopping"));
    const { transport, engine, log, beforeLogCloses = (next) => next() } = this.#parts;
    let running = 2;
    const ended = (): void => {
      running -= 1;
      if (running === 0) beforeLogCloses(() => log.close(done));
    };
    transport.stop(() => {
      // Close both concurrently, because the writer cannot checkpoint the entire WAL while a reader
      // is open.
      engine.readers.close(ended);
      this.#driver.stop(ended);
    });
  }
}
