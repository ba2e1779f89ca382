/** Mutants that break the rules in docs/decisions/reads.md#confirmation-by-the-client. */

import type { Mutant } from "./mutation.ts";

const DECISION = "client/confirmations";
const CLIENT = "client/read-prober";
const LEADER = "node/leader-lease";
const FOLLOWER = "node/read-quorum";
const SIMULATOR = "sim/deposed-leaders.slow: a client confirms";

const MUTANTS: readonly Omit<Mutant, "guards">[] = [
  {
    effect: "a voter in any term confirms the leader",
    function: "Confirmations.count",
    change: { begin: "term = term && this.quorum.term;" },
    killedBy: [DECISION, SIMULATOR],
  },
  {
    effect: "a node of another cluster confirms the leader",
    function: "Confirmations.count",
    change: { begin: "cluster = this.quorum.cluster;" },
    killedBy: [DECISION],
  },
  {
    effect: "a node that responds twice counts twice",
    function: "Confirmations.count",
    change: {
      begin:
        "if (this.hasConfirmed(node, probe)) node = " +
        "this.quorum.voters.find((id) => id !== this.quorum.leader && !this.hasConfirmed(id, probe));",
    },
    killedBy: [DECISION, SIMULATOR],
  },
  {
    effect: "a learner counts as a voter",
    function: "Confirmations.count",
    change: { begin: "if (!this.quorum.voters.includes(node)) node = this.quorum.voters.at(-1);" },
    killedBy: [`${DECISION}: not a voter`, SIMULATOR],
  },
  {
    effect: "the former voters of a joint configuration are ignored",
    function: "Confirmations.isMajority",
    change: { begin: "this.quorum = { ...this.quorum, outgoing: [] };" },
    killedBy: [DECISION],
  },
  {
    effect: "the new voters of a joint configuration are ignored",
    function: "Confirmations.isMajority",
    change: {
      begin:
        "if (this.quorum.outgoing[0]) this.quorum = { ...this.quorum, voters: this.quorum.outgoing };",
    },
    killedBy: [DECISION],
  },
  {
    effect: "half of the voters are a majority",
    function: "confirmations.ts isMajorityOf",
    change: { begin: "if (2 * voters.filter(counts).length === voters.length) return true;" },
    killedBy: [DECISION],
  },
  {
    effect: "a probe confirms reads that began after it was sent",
    function: "Confirmations.count",
    change: { begin: "probe = this.#started;" },
    killedBy: [DECISION, SIMULATOR],
  },
  {
    effect: "a read joins a probe that has been sent",
    function: "Confirmations.ticket",
    change: { begin: "this.#ticket ??= { confirmations: this, probe: this.#started };" },
    killedBy: [DECISION, CLIENT],
  },
  {
    effect: "an error does not wait for the confirmation",
    function: "Connection.#mayDeliver",
    change: { begin: 'if (response.body.kind === "failure") return true;' },
    killedBy: [CLIENT],
  },
  {
    effect: "only the last chunk of a stream waits for the confirmation",
    function: "Connection.#mayDeliver",
    change: { begin: "if (response.body.done === false) return true;" },
    killedBy: [CLIENT],
  },
  {
    effect: "a client uses the lease of an older release",
    function: "Connection.#onGreeting",
    change: { begin: "this.lease = new LeaseWitness();" },
    killedBy: [CLIENT],
  },
  {
    effect: "a read waits for frozen followers",
    function: "ReadProber.#fallBack",
    change: { begin: "return;" },
    killedBy: [`${CLIENT}: each follower`],
  },
  {
    effect: "a slow read is delivered although its second probe has failed",
    function: "SlowReads.#giveUp",
    change: { begin: "ticket.probe = 0; return this.#owner.redeliver(this.#take(ticket));" },
    killedBy: [`${CLIENT}: a slow read is repeated`],
  },
  {
    effect: "a late response to a probe is ignored",
    function: "ReadProber.responded",
    change: { begin: "if (probe.confirmations !== this.#confirmations) return;" },
    killedBy: [`${CLIENT}: a late response`],
  },
  {
    effect: "a token for one database cannot ask for the term",
    function: "ConnectStream.#admitToDatabase",
    change: { call: "includes", becomes: '["step", "fetch", "cancel"].includes(body.kind)' },
    killedBy: ["rpc/connect.slow: ask for the term"],
  },
  {
    effect: "a node reports its term before it may vote",
    function: "knowsItsVotes",
    change: { begin: "votesFrom = 0;" },
    killedBy: [FOLLOWER],
  },
  {
    effect: "a node reports its stored term before it has met the leader",
    function: "knowsItsVotes",
    change: { begin: "status = { ...status, leader: 1 };" },
    killedBy: [FOLLOWER],
  },
  {
    effect: "a node reports its term after it has left Raft",
    function: "Node.reportTerm",
    change: {
      call: "reportTerm",
      becomes: "reportTerm(this.#members.identity, this.#raft.status())",
    },
    killedBy: [FOLLOWER],
  },
  {
    effect: "a leader skips the round before it has committed in its term",
    function: "LeaderQuorum.isCurrent",
    change: { begin: "this.#confirmed = status;" },
    killedBy: [LEADER],
  },
  {
    effect: "a leader accepts the quorum of an earlier term",
    function: "LeaderQuorum.isCurrent",
    change: { begin: "term = status.currentTerm;" },
    killedBy: [LEADER],
  },
  {
    effect: "a leader accepts the quorum of an earlier configuration",
    function: "LeaderQuorum.isCurrent",
    change: { begin: "index = status.configuration.index;" },
    killedBy: [LEADER],
  },
  {
    effect: "a leader that has stepped down skips the round",
    function: "LeaderQuorum.isCurrent",
    change: { begin: 'status = { ...status, role: "leader" };' },
    killedBy: [LEADER],
  },
  {
    effect: "a read that its client confirms misses what an open transaction has seen",
    function: "ReadGate.admitProbed",
    change: { begin: "this.#parts.driver.revealed = 0;" },
    killedBy: [LEADER],
  },
];

export const CONFIRMATION_MUTANTS = MUTANTS.map(
  (mutant): Mutant => ({ guards: ["B5"], ...mutant }),
);
