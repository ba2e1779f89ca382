/** Lists all mutants. Each removes one of the program's guards, and the tests must detect it. */

import { CONFIRMATION_MUTANTS } from "./confirmation.ts";
import { DATABASE_MUTANTS } from "./databases.ts";
import { LEASE_MUTANTS } from "./lease.ts";
import { LOAN_MUTANTS } from "./loans.ts";
import type { Mutant } from "./mutation.ts";
import { PROMISE_MUTANTS } from "./promises.ts";
import { RAFT_MUTANTS } from "./raft.ts";
import { SHARD_MUTANTS } from "./shards.ts";

export const MUTANTS: readonly Mutant[] = [
  ...RAFT_MUTANTS,
  ...PROMISE_MUTANTS,
  ...LEASE_MUTANTS,
  ...CONFIRMATION_MUTANTS,
  ...DATABASE_MUTANTS,
  ...LOAN_MUTANTS,
  ...SHARD_MUTANTS,
];
