/** Mutants that break the rules in docs/decisions/reads.md#leases. */

import type { Mutant } from "./mutation.ts";

const FOLLOWER = "node/raft-loop: B4";
const LEADER = "node/leader-lease";
const CLIENT = "client/lease-witness";
const SIMULATOR = "sim/deposed-leaders.slow: no lease";

const MUTANTS: readonly Omit<Mutant, "guards">[] = [
  {
    effect: "a follower votes right after it has confirmed a round",
    function: "VoteDelay.received",
    change: { begin: "return;" },
    killedBy: [FOLLOWER, SIMULATOR],
  },
  {
    effect: "a node votes right after its restart",
    function: "VoteDelay.#allowForRestart",
    change: { begin: "return;" },
    killedBy: [FOLLOWER],
  },
  {
    effect: "a vote for another node is not delayed",
    function: "vote-delay.ts isVote",
    change: { begin: "return false;" },
    killedBy: [FOLLOWER],
  },
  {
    effect: "a candidate's own vote is not delayed",
    function: "RaftLoop.#stored",
    change: { call: "vote", becomes: "report()" },
    killedBy: [FOLLOWER],
  },
  {
    effect: "a timer that fires early ends the delay of a vote",
    function: "VoteDelay.#runDue",
    change: { call: "#runDue", becomes: "this.#queue.shift().run()" },
    killedBy: [FOLLOWER],
  },
  {
    effect: "the leader does not check its own clock",
    function: "LeaderLease.isValid",
    change: { begin: "nowMs = 0;" },
    killedBy: [LEADER, SIMULATOR],
  },
  {
    effect: "the leader's lease counts from the end of the round",
    function: "ReadGate.#renewLease",
    change: { begin: "round = { ...round, startedAtMs: this.#parts.environment.monotonicMs() };" },
    killedBy: [LEADER],
  },
  {
    effect: "the leader accepts the id of an earlier lease",
    function: "LeaderLease.isValid",
    change: { begin: "id = this.#last?.id;" },
    killedBy: [LEADER],
  },
  {
    effect: "a lease outlasts the leader's role",
    function: "leadsAsBefore",
    change: { begin: "now = { ...now, role: before.role };" },
    killedBy: [LEADER],
  },
  {
    effect: "a lease outlasts its term",
    function: "leadsAsBefore",
    change: { begin: "now = { ...now, currentTerm: before.currentTerm };" },
    killedBy: [LEADER],
  },
  {
    effect: "a lease outlasts a membership change",
    function: "leadsAsBefore",
    change: { begin: "now = { ...now, configuration: before.configuration };" },
    killedBy: [LEADER],
  },
  {
    effect: "a read without a round does not wait for the commit index",
    function: "ReadGate.#admitWithoutRound",
    change: { call: "#awaitIndex", becomes: "waiter.admit(0)" },
    killedBy: [LEADER],
  },
  {
    effect: "a leased read extends the client's lease",
    function: "ReadGate.admitLeased",
    change: {
      call: "#admitWithoutRound",
      becomes: "(waiter.grant(lease), this.#admitWithoutRound(status, waiter))",
    },
    killedBy: [LEADER, SIMULATOR],
  },
  {
    effect: "the lease cannot be turned off",
    function: "ReadGate.readStates",
    change: { begin: "this.#parts.config.readLease = true;" },
    killedBy: [LEADER],
  },
  {
    effect: "the client does not check its own clock",
    function: "LeaseWitness.idAt",
    change: { begin: "return this.#id;" },
    killedBy: [CLIENT, SIMULATOR],
  },
  {
    effect: "the client's lease counts from the response",
    function: "ReadCall.receive",
    change: { begin: "this.#sentAt += 1;" },
    killedBy: [CLIENT],
  },
  {
    effect: "a client in a node's process uses the lease",
    function: "LeaseWitness.granted",
    change: { call: "nodesInProcess", becomes: "0" },
    killedBy: [CLIENT],
  },
];

export const LEASE_MUTANTS = MUTANTS.map((mutant): Mutant => ({ guards: ["B4"], ...mutant }));
