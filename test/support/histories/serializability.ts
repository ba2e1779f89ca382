/**
 * Checks that transactions on bank accounts are strictly serializable.
 *
 * Each transfer inserts a row, so the rows show the order in which the transactions took effect. A
 * transaction's reads must match its position in that order, and it must not be ordered after a
 * transaction that began after it had ended.
 */

export interface Transfer {
  readonly rowid: number;
  readonly id: string;
  readonly source: number;
  readonly target: number;
  readonly amount: number;
}

export interface BankOperation {
  readonly id: string;
  /** The balance of each account, as read by the last run of the callback. */
  readonly seen: ReadonlyMap<number, number>;
  /**
   * For a read-only transaction, the number of transfers that precede it. For a transfer, this is
   * null.
   */
  readonly place: number | null;
  /** The rowid of the inserted row, if the client knows it. */
  readonly rowid: number | null;
  readonly invokedAt: number;
  /** This is Infinity if the outcome is unknown. */
  readonly returnedAt: number;
  readonly outcome: "applied" | "not-applied" | "unknown";
}

/**
 * `balances` holds the initial balance of each account. Throws an error that describes the first
 * contradiction.
 */
export function checkSerializable(
  balances: readonly number[],
  operations: readonly BankOperation[],
  transfers: readonly Transfer[],
): void {
  const state = [...balances];
  let done = 0;
  let latest: BankOperation | undefined;
  for (const { operation, place } of inOrder(operations, transfers)) {
    const { id, seen, rowid, invokedAt, returnedAt } = operation;
    for (; done < place; done += 1) {
      const transfer = transfers[done];
      if (transfer === undefined)
        throw new Error(`${id} has seen ${place} transfers, some are lost`);
      const { source, target, amount } = transfer;
      state[source] = (state[source] ?? 0) - amount;
      state[target] = (state[target] ?? 0) + amount;
    }
    const inserted = transfers[place]?.rowid;
    if (rowid !== null && rowid !== inserted) {
      throw new Error(`${id} got the rowid ${rowid}, and its row has ${inserted}`);
    }
    for (const [account, balance] of seen) {
      if (balance === state[account]) continue;
      const found = `${id} has read ${balance} in account ${account}`;
      throw new Error(`${found}, and after ${place} transfers it has ${state[account]}`);
    }
    if (latest !== undefined && returnedAt < latest.invokedAt) {
      throw new Error(`${id} took effect after ${latest.id}, which began when it had ended`);
    }
    if (latest === undefined || invokedAt > latest.invokedAt) latest = operation;
  }
}

/** Returns the operations that took effect, each with the number of transfers that precede it. */
function inOrder(operations: readonly BankOperation[], transfers: readonly Transfer[]) {
  const places = new Map(transfers.map(({ id }, place) => [id, place]));
  if (places.size < transfers.length) throw new Error("a transfer was applied twice");
  const placed: { readonly operation: BankOperation; readonly place: number }[] = [];
  for (const operation of operations) {
    const { id, outcome } = operation;
    const isTransfer = operation.place === null;
    const row = places.get(id);
    places.delete(id);
    if (row !== undefined && (outcome === "not-applied" || !isTransfer)) {
      throw new Error(`transfer ${id} was reported as not applied, and it was applied`);
    }
    if (row === undefined && outcome === "applied" && isTransfer) {
      throw new Error(`transfer ${id} was acknowledged, and it is lost`);
    }
    const place = row ?? (outcome === "applied" ? operation.place : null);
    if (place !== null) placed.push({ operation, place });
  }
  for (const id of places.keys()) throw new Error(`no client has made transfer ${id}`);
  // A read is ordered before the transfer that has the same position.
  const rank = ({ operation, place }: (typeof placed)[number]) => {
    return place + (operation.place === null ? 0.5 : 0);
  };
  return placed.toSorted((a, b) => rank(a) - rank(b));
}
