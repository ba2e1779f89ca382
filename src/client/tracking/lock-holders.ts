/**
 * Lets a transaction's replay go ahead of the writes of this process's other clients, such as the
 * other connections of a pool. Any write that overtook the replay would abort it.
 */

/** A transaction that has been given its database's lock. */
export interface LockedTransaction {
  readonly client: object;
  readonly clusterId: string | null;
  /** The term of the leader that gave it the lock. */
  readonly term: number;
  /** Whether its client knows that the lock was lost. */
  isLost: boolean;
  /** Called when it has the lock again, or has ended. */
  readonly waiters: (() => void)[];
}

/** Only a database's latest holder counts, so that two replays never wait for each other. */
const holders = new Map<string, LockedTransaction>();

/** @returns a function to call when the holder has ended, or has been given the lock again */
export function addHolder(database: string, holder: LockedTransaction): () => void {
  holders.set(database, holder);
  return () => {
    if (holders.get(database) === holder) holders.delete(database);
    for (const resume of holder.waiters.splice(0)) resume();
  };
}

/** Whether any transaction of this process has a lock. */
export function hasHolders(): boolean {
  return holders.size > 0;
}

/** Returns the transaction that must be replayed before this client writes to the given leader. */
export function lostHolder(
  client: object,
  database: string,
  { clusterId, leaderTerm }: { readonly clusterId: string | null; readonly leaderTerm: number },
): LockedTransaction | null {
  const holder = holders.get(database);
  if (holder === undefined || holder.client === client || holder.clusterId !== clusterId)
    return null;
  return holder.isLost || leaderTerm > holder.term ? holder : null;
}
