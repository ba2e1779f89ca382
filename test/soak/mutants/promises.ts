/** Mutants that break the promises to a caller in docs/SPEC.md. */

import type { Mutant } from "./mutation.ts";

const WRITES: readonly Mutant[] = [
  {
    guards: ["P1"],
    effect: "a write is acknowledged when it is proposed",
    function: "Proposals.await",
    change: { call: "push", becomes: "deliver(request, answer)" },
    killedBy: ["node/proposals"],
  },
  {
    guards: ["P1"],
    effect: "learners count for the majority",
    function: "quorumValue",
    change: {
      begin:
        "configuration = { ...configuration, voters: [...configuration.voters, ...configuration.learners] };",
    },
    killedBy: ["raft/learners"],
  },
  {
    guards: ["P48"],
    effect: "a write runs before the write that it follows",
    function: "isNext",
    change: { begin: "return true;" },
    killedBy: ["engine/writer/database/sessions"],
  },
  {
    guards: ["P48"],
    effect: "a write that has failed takes effect after a later one",
    function: "Sessions.isOvertaken",
    change: { begin: "return false;" },
    killedBy: ["engine/writer/database/sessions"],
  },
  {
    guards: ["P11"],
    effect: "another write runs between a transaction and its replay",
    function: "isUnwritten",
    change: { begin: "return true;" },
    killedBy: ["node/lost-lock"],
  },
  {
    guards: ["P11"],
    effect: "a transaction commits although a call is pending or has failed unseen",
    function: "OpenCalls.checkComplete",
    change: { begin: "return;" },
    killedBy: ["client/unawaited-calls.isolated"],
  },
  {
    guards: ["P2"],
    effect: "a repeated write is applied again",
    function: "Sessions.admit",
    change: { begin: "return null;" },
    killedBy: ["engine/writer/database/sessions"],
  },
  {
    guards: ["P2"],
    effect: "a write gets the result of another session's running write",
    function: "WriteRequest.join",
    change: { call: "isSameSession", becomes: "true" },
    killedBy: ["node/activity"],
  },
  {
    guards: ["P2"],
    effect: "sessions are not stored with the data that they belong to",
    function: "Sessions.flush",
    change: { begin: "return;" },
    killedBy: ["engine/writer/database/sessions"],
  },
  {
    guards: ["P3"],
    effect: "a write that another leader's entry replaced counts as applied",
    function: "Proposals.#resolveOrphans",
    change: {
      begin:
        "termAt = (index) => this.#orphans.find(({ at }) => at.index === index)?.at.term ?? null;",
    },
    killedBy: ["node/proposals"],
  },
  {
    guards: ["P3"],
    effect: "a pending write counts as not applied at its deadline",
    function: "failUnresolved",
    change: { begin: 'return request.fail(failure(code, message, "not-applied"));' },
    killedBy: ["node/proposals"],
  },
  {
    guards: ["P5"],
    effect: "an SQL error is returned before what it saw is committed",
    function: "Proposals.respond",
    change: { call: "push", becomes: "deliver(request, answer)" },
    killedBy: ["node/proposals"],
  },
  {
    guards: ["P8"],
    effect: "what a request did before its failed statement stays",
    function: "RequestExecutor.#undo",
    change: { begin: "guarded = false;" },
    killedBy: ["engine/writer/determinism/hazards"],
  },
  {
    guards: ["P9"],
    effect: "a write runs on after its deadline",
    function: "WriterLeader.#checkRunning",
    change: { begin: "return;" },
    killedBy: ["node/writer-driver"],
  },
  {
    guards: ["P15"],
    effect: "a statement may have any number of parameters",
    function: "checkParameters",
    change: { begin: "return;" },
    killedBy: ["engine/writer/request/bad-input"],
  },
];

const READS: readonly Mutant[] = [
  {
    guards: ["P4"],
    effect: "a linearizable read is served without a read index",
    function: "ReadGate.barrier",
    change: { begin: "return waiter.admit(0);" },
    killedBy: ["node/read-gate"],
  },
  {
    guards: ["P6"],
    effect: "a session read does not wait for the session's writes",
    function: "ReadGate.admit",
    change: { begin: "call = { ...call, atLeast: 0 };" },
    killedBy: ["node/read-gate"],
  },
  {
    guards: ["P7"],
    effect: "a stale read is served whatever its bound",
    function: "ReadGate.#admitStale",
    change: { begin: "return waiter.admit(0);" },
    killedBy: ["node/read-gate"],
  },
  {
    guards: ["P14"],
    effect: "each step of a read-only transaction has its own snapshot",
    function: "ReadExecutor.#openSnapshot",
    change: { call: "run" },
    killedBy: ["engine/reader/read-executor"],
  },
];

const OVERLOAD: readonly Mutant[] = [
  {
    guards: ["D13", "P10"],
    effect: "a node accepts any number of requests",
    function: "AdmissionControl.#enter",
    change: { begin: "return null;" },
    killedBy: ["node/admission"],
  },
  {
    guards: ["P10"],
    effect: "a request that will be refused is prepared like any other",
    function: "ConnectStream.#isRefused",
    change: { begin: "return false;" },
    killedBy: ["rpc/connect.slow"],
  },
  {
    guards: ["P10"],
    effect: "all reads of a frame start at once",
    function: "ConnectStream.#mayBegin",
    change: { begin: "return true;" },
    killedBy: ["rpc/connect.slow"],
  },
  {
    guards: ["P10"],
    effect: "a short burst of reads starts a process",
    function: "ReaderPool.#makeRoom",
    change: { begin: "this.#pressedSinceMs = 0;" },
    killedBy: ["engine/supervisor/readers/reader-pool"],
  },
];

const TRANSACTIONS: readonly Mutant[] = [
  {
    guards: ["P11"],
    effect: "a transaction starts before earlier writes are committed",
    function: "WriteScheduler.#isBlocked",
    change: { begin: "return false;" },
    killedBy: ["node/transaction"],
  },
  {
    guards: ["P11"],
    effect: "a transaction that locks rows commits although its results have changed",
    function: "RowTransaction.add",
    change: { begin: "this.validate = (again) => (again.run(step), null);" },
    killedBy: ["engine/writer/locks/row-locks"],
  },
  {
    guards: ["P11"],
    effect: "an insert replaces the row that has taken its reserved rowid",
    function: "LockPlanner.isTaken",
    change: { begin: "return false;" },
    killedBy: ["engine/writer/locks/row-locks"],
  },
  {
    guards: ["P12"],
    effect: "a commit without an answer counts as rolled back",
    function: "afterFailedCommit",
    change: { begin: "isUncertain = false;" },
    killedBy: ["client/transactions.slow"],
  },
  {
    guards: ["P11"],
    effect: "a lost transaction continues although its results have changed",
    function: "isReproduced",
    change: { begin: "return true;" },
    killedBy: ["client/replayed-transactions.slow"],
  },
  {
    guards: ["P13"],
    effect: "a write of the database inside a transaction waits for that transaction",
    function: "refuseInside",
    change: { begin: "return;" },
    killedBy: ["client/transactions.slow"],
  },
  {
    guards: ["P13"],
    effect: "an idle transaction keeps the writer",
    function: "LeaderTransaction.#startIdleTimer",
    change: { begin: "return;" },
    killedBy: ["node/transaction"],
  },
];

const CLIENT: readonly Mutant[] = [
  {
    guards: ["P16"],
    effect: "answers that were received are lost with their connection",
    function: "Connection.#takeRest",
    change: { begin: "return;" },
    killedBy: ["client/connection"],
  },
  {
    guards: ["P18"],
    effect: "a failed upload leaves its chunks behind",
    function: "discard",
    change: { begin: "return;" },
    killedBy: ["client/blobs.slow"],
  },
  {
    guards: ["P19"],
    effect: "missing parts of a blob are skipped",
    function: "blob-reader.ts hasAllChunks",
    change: { begin: "return true;" },
    killedBy: ["client/blobs.slow"],
  },
];

const WATCHES: readonly Mutant[] = [
  {
    guards: ["P29"],
    effect: "a write through a virtual table or a DELETE of all rows is not reported",
    function: "writtenPage",
    change: { begin: 'if (opcode !== "OpenWrite") return null;' },
    killedBy: ["engine/shared/statement/statement-tables"],
  },
  {
    guards: ["P29"],
    effect: "a write on the fast path is not reported",
    function: "RequestExecutor.runFast",
    change: { call: "add" },
    killedBy: ["engine/shared/statement/statement-tables"],
  },
  {
    guards: ["P29"],
    effect: "a change between the read and the wait is missed",
    function: "Watches.add",
    change: { call: "#check" },
    killedBy: ["node/watches"],
  },
  {
    guards: ["P29"],
    effect: "a node that is cut off keeps its watches",
    function: "Watches.sweep",
    change: { call: "abandon" },
    killedBy: ["node/watches"],
  },
  {
    guards: ["P30"],
    effect: "a watch accepts the result of a node that is behind",
    function: "Watch.results",
    change: { call: "max", becomes: "0" },
    killedBy: ["client/watch.isolated"],
  },
];

const JOBS: readonly Mutant[] = [
  {
    guards: ["P33"],
    effect: "an attempt that lost its job commits its transaction",
    function: "Worker.#contextOf",
    change: { call: "run", becomes: "{ changes: 1 }" },
    killedBy: ["toolkit/jobs/jobs.isolated: lease expired"],
  },
  {
    guards: ["P34"],
    effect: "suspects run together",
    function: "Worker.#mayClaimSuspect",
    change: { begin: "return this.#hasSuspect;" },
    killedBy: ["toolkit/jobs/jobs.isolated: several leases"],
  },
];

export const PROMISE_MUTANTS = [
  WRITES,
  READS,
  OVERLOAD,
  TRANSACTIONS,
  CLIENT,
  WATCHES,
  JOBS,
].flat();
