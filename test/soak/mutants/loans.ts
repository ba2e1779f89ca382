/** Mutants that break the rules in docs/decisions/databases.md#long-writes. */

import type { Mutant } from "./mutation.ts";

const LOANS = "engine/writer/files/loans.slow";
const SIMULATOR = "sim/side-writers.slow";

export const LOAN_MUTANTS: readonly Mutant[] = [
  // 1. The log keeps the entries that a lent file lacks.
  {
    guards: ["P1", "P49"],
    effect: "the catalog passes the entry of a lent database without recording it",
    function: "DatabaseCommits.#record",
    change: { begin: "if (this.#databases.lent.has(id)) return;" },
    killedBy: [`${LOANS}: a follower recovers if both are killed`],
  },
  {
    guards: ["P1", "P49"],
    effect: "the floor of a lent file rises",
    function: "DatabaseCommits.#needsSync",
    change: { begin: "return !this.#synced.has(id);" },
    killedBy: [`${LOANS}: incomplete file`],
  },
  {
    guards: ["P1", "P49"],
    effect: "the writer takes back a file that lacks entries",
    function: "OpenDatabases.reclaim",
    change: { call: "isComplete", becomes: "true" },
    killedBy: [`${LOANS}: takes a file back only`],
  },

  // 2. A file has one writer.
  {
    guards: ["P1", "P49"],
    effect: "the writer takes back a file whose side writer is still running",
    function: "Loans.#advance",
    change: {
      call: "close",
      becomes: "loan.side.close(), (loan.side = null), (loan.stage = IDLE)",
    },
    killedBy: [SIMULATOR],
  },

  // 3. Log time never decreases, and a request is executed once.
  {
    guards: ["P2", "P49"],
    effect: "an adopted entry keeps the commit time of its side writer",
    function: "StateMachine.adopt",
    change: { call: "max", becomes: "commitTimeOf(command)" },
    killedBy: [`${LOANS}: an adopted entry`, SIMULATOR],
  },
  {
    guards: ["P2", "P49"],
    effect: "a request that moves to a side writer keeps the effects of its first run",
    function: "LeaderJobs.#restore",
    change: { begin: "if (outcome.kind === 'interrupted') return outcome;" },
    killedBy: [SIMULATOR],
  },

  // 4. No read sees a lent database behind its index.
  {
    guards: ["P4", "P49"],
    effect: "a read is admitted although its database is behind",
    function: "ReadGate.#completeThrough",
    change: { begin: "return Infinity;" },
    killedBy: ["node/read-gate: a read of a lent database"],
  },
  {
    guards: ["P6", "P49"],
    effect: "a read of a file that is behind reports the catalog's index",
    function: "DatabaseReaders.#whyBehind",
    change: { begin: "return null;" },
    killedBy: [`${LOANS}: a read of a lent file`],
  },
];
