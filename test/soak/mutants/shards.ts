/** Mutants that break the rules in docs/decisions/databases.md#shards. */

import type { Mutant } from "./mutation.ts";

export const SHARD_MUTANTS: readonly Mutant[] = [
  {
    guards: ["P45"],
    effect: "a frozen database accepts writes",
    function: "Ownership.requireThawed",
    change: { begin: "return;" },
    killedBy: ["engine/writer/state-machine/ownership.slow: competing movers"],
  },
  {
    guards: ["P45"],
    effect: "a database is released after its writes have resumed",
    function: "Ownership.#check",
    change: { begin: "timeMs = 0;" },
    killedBy: ["engine/writer/state-machine/ownership.slow: a freeze outlasts"],
  },
  {
    guards: ["P45"],
    effect: "a moved database loses its sessions",
    function: "load-database.ts adopt",
    change: { begin: "move = undefined;" },
    killedBy: ["engine/writer/state-machine/ownership.slow: retried on the target"],
  },
  {
    guards: ["P44"],
    effect: "a new move does not void the previous one",
    function: "Ownership.#record",
    change: { call: "#removeAll" },
    killedBy: ["engine/writer/state-machine/ownership.slow: competing movers"],
  },
  {
    guards: ["P44"],
    effect: "a copy is activated without the secret",
    function: "Ownership.#check",
    change: { call: "ticketOf", becomes: "ticket" },
    killedBy: ["engine/writer/state-machine/ownership.slow: with the secret"],
  },
  {
    guards: ["P44"],
    effect: "the source creates a database that has left it",
    function: "Ownership.plan",
    change: { call: "requireUnmoved" },
    killedBy: ["engine/writer/state-machine/ownership.slow: retried on the target"],
  },
];
