/**
 * Runs the commands of an interaction script on a few nodes, and prints the results like etcd's
 * raft test suite.
 *
 * The script delivers each message and performs each write.
 */

import type { RaftStatus, SnapshotMark } from "../../src/raft/effect.ts";
import { NO_NODE } from "../../src/raft/entry.ts";
import type { Message } from "../../src/raft/message.ts";
import { isVoter, memberIds, voterIds } from "../../src/raft/quorum.ts";
import { Misuse } from "./interaction-arguments.ts";
import {
  describeConfiguration,
  describeEntries,
  describeProgress,
  describeReady,
  describeRole,
  typeOf,
} from "./interaction-describe.ts";
import type { NodeSetup } from "./interaction-node.ts";
import { ScriptNode } from "./interaction-node.ts";
import { Output } from "./interaction-output.ts";
import {
  appendText,
  applyText,
  describeParcel,
  isOnTheWire,
  type Parcel,
  parcelOf,
  parcelsOf,
  parcelType,
} from "./interaction-parcel.ts";
import { DROPPED, propose, transferLeadership } from "./interaction-proposal.ts";

function isAnswer({ kind }: Message): boolean {
  return (
    kind === "AppendEntriesResult" || kind === "HeartbeatResult" || kind === "RequestVoteResult"
  );
}

/** A script that has not stabilized after this many rounds never will. */
const ROUNDS_MAX = 1000;

export class InteractionEnv {
  readonly output = new Output();
  readonly nodes: ScriptNode[] = [];
  /** Notes for the reader of a script that are not part of the transcript. */
  readonly notes: string[] = [];
  /** The messages in transit, in the order in which they were sent. */
  #parcels: Parcel[] = [];

  node(id: number): ScriptNode {
    const node = this.nodes[id - 1];
    if (node === undefined) throw new Misuse(`no node ${id}`);
    return node;
  }

  addNodes(count: number, setup: NodeSetup): void {
    const { configuration } = setup;
    const isFresh = setup.content === "" && memberIds(configuration).length === 0;
    if (setup.index <= 1 && !(isFresh && setup.index === 0)) {
      throw new Error("index must be specified as > 1 due to bootstrap");
    }
    for (let i = 0; i < count; i++) {
      const node = new ScriptNode(this.nodes.length + 1, setup);
      this.nodes.push(node);
      const { id, raft, log } = node;
      const { voters } = setup.configuration;
      const status = raft.status();
      this.output.log(
        "INFO",
        `${id} switched to configuration ${describeConfiguration(status.configuration)}`,
      );
      this.output.log("INFO", `${id} became follower at term 0`);
      this.output.log(
        "INFO",
        `newRaft ${id} [peers: [${voters.join(",")}], term: 0, commit: ${status.commitIndex}, ` +
          `applied: ${node.appliedIndex}, lastindex: ${log.lastIndex()}, lastterm: ${status.lastTerm}]`,
      );
    }
  }

  /** Feeds one input to a node and logs the resulting changes. */
  act(id: number, input: (node: ScriptNode) => void, received: Message | null = null): void {
    const node = this.node(id);
    const before = node.raft.status();
    input(node);
    node.collect();
    this.#logChange(node, before, received);
  }

  #logChange(node: ScriptNode, before: RaftStatus, received: Message | null): void {
    const { id } = node;
    const after = node.raft.status();
    const isNewTerm = before.currentTerm < (received?.term ?? 0) && after.role === "follower";
    if (received !== null && isNewTerm && after.currentTerm === received.term) {
      this.output.log(
        "INFO",
        `${id} [term: ${before.currentTerm}] received a ${typeOf(received)} message with higher term ` +
          `from ${received.from} [term: ${received.term}]`,
      );
    }
    if (before.configuration !== after.configuration) {
      const text = describeConfiguration(after.configuration);
      this.output.log("INFO", `${id} switched to configuration ${text}`);
    }
    if (before.role === after.role && before.currentTerm === after.currentTerm) return;
    const isAsking = after.role === "candidate" || after.role === "preCandidate";
    if (isAsking && before.role !== "preCandidate") {
      this.output.log("INFO", `${id} is starting a new election at term ${before.currentTerm}`);
    }
    const role = after.role === "preCandidate" ? "pre-candidate" : after.role;
    this.output.log("INFO", `${id} became ${role} at term ${after.currentTerm}`);
    if (isAsking) this.#logQuestions(after);
  }

  #logQuestions({ id, role, currentTerm, lastTerm, lastIndex, configuration }: RaftStatus): void {
    const type = role === "preCandidate" ? "MsgPreVote" : "MsgVote";
    for (const to of voterIds(configuration)) {
      if (to === id) continue;
      this.output.log(
        "INFO",
        `${id} [logterm: ${lastTerm}, index: ${lastIndex}] sent ${type} request to ${to} at term ${currentTerm}`,
      );
    }
  }

  processReady(id: number): void {
    const node = this.node(id);
    const before = node.raft.status();
    const { reported } = node;
    const effects = node.setup.isAsync ? node.takeReady() : node.takeStoredReady();
    if (effects === null) {
      this.output.write("<empty Ready>\n");
      return;
    }
    node.reported = effects.changed ?? reported;
    const parcels = parcelsOf(node, effects, reported);
    this.output.write(describeReady(effects, parcels.lines, reported));
    this.#parcels.push(...parcels.sent);
    if (node.setup.isAsync) {
      if (effects.persist !== null) node.appendWork.push(effects.persist);
      if (effects.apply.length > 0) node.applyWork.push(effects.apply);
      return;
    }
    this.#logChange(node, before, null);
    if (effects.apply.length === 0) return;
    node.apply(effects.apply);
    this.act(id, () => node.applied());
    this.act(id, () => node.completeStoredReady());
  }

  processAppendThread(id: number): void {
    const node = this.node(id);
    const persist = node.appendWork.shift();
    if (persist === undefined) {
      this.output.write("no append work to perform");
      return;
    }
    node.store(persist);
    const { request, responses } = appendText(node, persist);
    this.output.write(`Processing:\n${request}\nResponses:\n`);
    for (const parcel of responses) this.output.write(`${describeParcel(parcel)}\n`);
    this.#parcels.push(...responses);
    // The last local response reports the completion. If there is none, it is reported here.
    if (!responses.some((parcel) => parcel.kind === "persisted")) {
      this.act(id, () => node.persistedOutOfOrder(persist));
    }
  }

  processApplyThread(id: number): void {
    const node = this.node(id);
    const entries = node.applyWork.shift();
    if (entries === undefined) {
      this.output.write("no apply work to perform");
      return;
    }
    const { request, response } = applyText(node, entries);
    this.output.write(`Processing:\n${request}\n`);
    node.apply(entries);
    // A configuration counts as applied immediately, but other entries only when the response is
    // delivered.
    if (entries.some(({ kind }) => kind === "configuration")) this.act(id, () => node.applied());
    this.output.write(`Responses:\n${describeParcel(response)}\n`);
    this.#parcels.push(response);
  }

  /** Returns the number of messages delivered or dropped. A `type` of null selects all messages. */
  deliver(to: number, type: string | null, how: "deliver" | "drop"): number {
    const chosen: Parcel[] = [];
    const rest: Parcel[] = [];
    for (const parcel of this.#parcels) {
      const isChosen =
        parcel.to === to &&
        !(how === "drop" && !isOnTheWire(parcel)) &&
        (type === null || parcelType(parcel) === type);
      (isChosen ? chosen : rest).push(parcel);
    }
    this.#parcels = rest;
    for (const parcel of chosen) {
      this.output.write(`${how === "drop" ? "dropped: " : ""}${describeParcel(parcel)}\n`);
      if (how === "deliver") this.#hand(parcel);
    }
    return chosen.length;
  }

  #hand(parcel: Parcel): void {
    switch (parcel.kind) {
      case "message":
        this.#handMessage(parcel.message, parcel.snapshot);
        return;
      case "persisted":
        this.act(parcel.to, (node) => node.persisted(parcel.persist));
        return;
      case "applied":
        this.act(parcel.to, (node) => node.applied());
        return;
      case "proposal":
        this.#handProposal(parcel);
        return;
      case "transfer":
        transferLeadership(this, parcel.to, parcel.target);
        return;
      case "note":
        return;
    }
  }

  #handProposal({ to, from, proposal }: Parcel & { readonly kind: "proposal" }): void {
    try {
      propose(this, to, proposal, from);
    } catch (error) {
      if (!(error instanceof Error) || error.message !== DROPPED) throw error;
      this.output.write(`${DROPPED}\n`);
    }
  }

  #handMessage(message: Message, snapshot: SnapshotMark | null): void {
    const { id, raft } = this.node(message.to);
    const { configuration } = raft.status();
    if (isAnswer(message) && !memberIds(configuration).includes(message.from)) {
      this.output.write("raft: cannot step as peer not found\n");
    }
    if (snapshot !== null) {
      this.#handSnapshot(message, snapshot);
      return;
    }
    this.act(id, () => raft.step({ kind: "message", message }), message);
  }

  #handSnapshot(sent: Message, snapshot: SnapshotMark): void {
    const { id, raft } = this.node(sent.to);
    const { currentTerm, role } = raft.status();
    if (role === "leader" && sent.term === currentTerm) return;
    // `send-snapshot` works on any node, but Balsa's core accepts snapshots only from the leader of
    // the term.
    const leaders = this.nodes.map((node) => node.raft.status());
    const isOfTerm = (each: RaftStatus) =>
      each.currentTerm === sent.term && each.leader !== NO_NODE;
    const message = { ...sent, from: leaders.find(isOfTerm)?.leader ?? sent.from };
    if (!memberIds(snapshot.configuration).includes(id)) {
      this.output.log("WARN", `${id} attempted to restore snapshot but it is not in the ConfState`);
      const past = { ...message, lastIncludedIndex: 0, lastIncludedTerm: 0 };
      this.act(id, () => raft.step({ kind: "message", message: past }), message);
      return;
    }
    this.act(id, () => raft.step({ kind: "message", message }), message);
    if (message.term < currentTerm || snapshot.index <= raft.status().commitIndex) return;
    this.act(id, () => raft.step({ kind: "snapshotReady", snapshot }));
  }

  sendSnapshot(from: number, to: number): void {
    const node = this.node(from);
    const { index, term } = node.snapshotAt(node.appliedIndex);
    const parcel = parcelOf(node, {
      kind: "InstallSnapshot",
      from,
      to,
      term: node.raft.status().currentTerm,
      lastIncludedIndex: index,
      lastIncludedTerm: term,
    });
    this.#parcels.push(parcel);
    this.output.write(describeParcel(parcel));
  }

  hasParcels(to: number): boolean {
    return this.#parcels.some((parcel) => parcel.to === to);
  }

  stabilize(ids: readonly number[]): void {
    for (let round = 0; round < ROUNDS_MAX; round++) {
      if (!this.#stabilizeOnce(ids)) return;
    }
    throw new Error(`not stable after ${ROUNDS_MAX} rounds`);
  }

  #stabilizeOnce(ids: readonly number[]): boolean {
    let isBusy = false;
    const under = (title: string, run: () => void) => {
      this.output.write(`> ${title}\n`);
      this.output.indented(run);
      isBusy = true;
    };
    for (const id of ids) {
      if (this.node(id).hasReady()) under(`${id} handling Ready`, () => this.processReady(id));
    }
    for (const id of ids) {
      if (!this.hasParcels(id)) continue;
      under(`${id} receiving messages`, () => this.deliver(id, null, "deliver"));
    }
    for (const id of ids) {
      const { appendWork } = this.node(id);
      if (appendWork.length === 0) continue;
      under(`${id} processing append thread`, () => {
        while (appendWork.length > 0) this.processAppendThread(id);
      });
    }
    for (const id of ids) {
      const { applyWork } = this.node(id);
      if (applyWork.length === 0) continue;
      under(`${id} processing apply thread`, () => {
        while (applyWork.length > 0) this.processApplyThread(id);
      });
    }
    return isBusy;
  }

  raftLog(id: number): void {
    const { log } = this.node(id);
    if (log.all().length > 0) this.output.write(describeEntries(log.all()));
    else {
      this.output.write(
        `log is empty: first index=${log.firstIndex()}, last index=${log.lastIndex()}`,
      );
    }
  }

  raftState(): void {
    for (const { raft } of this.nodes) {
      const { id, role, currentTerm, leader, configuration } = raft.status();
      const voter = isVoter(configuration, id) ? "(Voter)" : "(Non-Voter)";
      this.output.write(
        `${id}: ${describeRole(role)} ${voter} Term:${currentTerm} Lead:${leader}\n`,
      );
    }
  }

  status(id: number): void {
    for (const view of this.node(id).raft.progress()) this.output.write(describeProgress(view));
  }
}
