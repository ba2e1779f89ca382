/**
 * Searches for a linearization of one key's operations, using Wing and Gong's algorithm with Lowe's
 * memoization.
 *
 * A configuration is (which operations have taken effect, state). It is identified by
 *   rank    the first operation, in return order, that has not taken effect yet (all earlier ones
 *           have),
 *   extras  the later operations that have taken effect (there are few, because they must be
 *           concurrent),
 *   state   the model's state,
 *   used    which of the operations of unknown outcome have taken effect.
 * An operation with an unknown outcome need never take effect, so these are tried last and as
 * sparingly as possible. A configuration is skipped if a visited one has the same rank, extras and
 * state but used only a subset of them, because it has the same continuations. Without this rule,
 * twenty unknown outcomes on a key would produce a million subsets.
 *
 * A read-only operation that matches the state takes effect immediately, and no alternative is
 * tried. In any valid order that places it later, it could be moved to this point.
 */

import type { Operation } from "./history.ts";

/** A model's state, which is compared with ===. */
export type State = string | number | null;

/** A model that is specialized for the operations on one key. */
export interface Sequential<Op extends Operation> {
  readonly initial: State;
  /**
   * Returns the state after `operation`, or undefined if its output contradicts `state`. A null
   * output matches anything.
   */
  step(state: State, operation: Op): State | undefined;
  /**
   * Returns true if an operation with this output cannot have changed the state, whatever the state
   * was.
   */
  onlyObserves(operation: Op): boolean;
  /** Returns one state from each class of states that these operations can distinguish. */
  states(operations: readonly Op[]): readonly State[];
}

export type Verdict =
  | { readonly kind: "linearizable"; readonly configurations: number }
  /** `stuck` is an operation that cannot take effect in time under any order of the others. */
  | { readonly kind: "violation"; readonly stuck: Operation; readonly configurations: number }
  /** The limit on configurations was reached. */
  | { readonly kind: "undecided"; readonly configurations: number };

interface Alternative {
  readonly state: State;
  readonly used: Uint32Array;
}

/** One level of the search: an operation that has taken effect, and the possible continuations. */
interface Level {
  /** The operation that led to this level, as an index in invocation order, or -1 at the root. */
  readonly operation: number;
  readonly rank: number;
  readonly extras: readonly number[];
  /**
   * The first alternative is the current state. The others first apply operations with an unknown
   * outcome.
   */
  readonly alternatives: Alternative[];
  expanded: boolean;
  alternative: number;
  /** The next operation to try, as an index in invocation order. `count` marks the end. */
  cursor: number;
}

export function search<Op extends Operation>(
  sequential: Sequential<Op>,
  operations: readonly Op[],
  limit: number,
  initial: State = sequential.initial,
): Verdict {
  return new Search(sequential, operations, limit).run(initial);
}

class Search<Op extends Operation> {
  readonly #sequential: Sequential<Op>;
  readonly #limit: number;
  /** The operations that returned, in invocation order. */
  readonly #known: readonly Op[];
  /** The operations that never returned, in invocation order. */
  readonly #unknown: readonly Op[];
  /** These map an index in #known to its rank in return order, and back. */
  readonly #rankOf: Int32Array;
  readonly #byRank: Int32Array;
  readonly #onlyObserves: readonly boolean[];
  /**
   * A linked list of the operations in #known that have not taken effect. `count` is its sentinel.
   */
  readonly #next: Int32Array;
  readonly #previous: Int32Array;
  readonly #visited = new Map<string, Uint32Array[]>();
  #configurations = 0;

  constructor(sequential: Sequential<Op>, operations: readonly Op[], limit: number) {
    this.#sequential = sequential;
    this.#limit = limit;
    const sorted = [...operations].sort((a, b) => a.invokedAt - b.invokedAt);
    this.#known = sorted.filter((each) => each.returnedAt !== null);
    this.#unknown = sorted.filter((each) => each.returnedAt === null);
    this.#onlyObserves = this.#known.map((each) => sequential.onlyObserves(each));
    const count = this.#known.length;
    const order = Array.from({ length: count }, (_, index) => index);
    order.sort((a, b) => this.#returnOf(a) - this.#returnOf(b));
    this.#byRank = Int32Array.from(order);
    this.#rankOf = new Int32Array(count);
    for (const [rank, index] of order.entries()) this.#rankOf[index] = rank;
    this.#next = Int32Array.from({ length: count + 1 }, (_, i) => (i === count ? 0 : i + 1));
    this.#previous = Int32Array.from({ length: count + 1 }, (_, i) => (i === 0 ? count : i - 1));
  }

  run(initial: State): Verdict {
    const count = this.#known.length;
    const none = new Uint32Array(Math.ceil(this.#unknown.length / 32));
    const stack = [this.#level(-1, 0, [], { state: initial, used: none })];
    let furthest = 0;
    for (let level = stack.at(-1); level !== undefined; level = stack.at(-1)) {
      if (level.rank === count) {
        return { kind: "linearizable", configurations: this.#configurations };
      }
      if (this.#configurations > this.#limit) {
        return { kind: "undecided", configurations: this.#configurations };
      }
      const deeper = this.#advance(level);
      if (deeper === null) {
        stack.pop();
        if (level.operation >= 0) this.#putBack(level.operation);
        continue;
      }
      furthest = Math.max(furthest, deeper.rank);
      stack.push(deeper);
    }
    const stuck = this.#known[this.#byRank[furthest] as number] as Op;
    return { kind: "violation", stuck, configurations: this.#configurations };
  }

  #level(operation: number, rank: number, extras: readonly number[], first: Alternative): Level {
    const cursor = this.#next[this.#known.length] as number;
    return {
      operation,
      rank,
      extras,
      alternatives: [first],
      expanded: false,
      alternative: 0,
      cursor,
    };
  }

  /**
   * Returns the next configuration below this level that is worth visiting, or null if none is
   * left.
   */
  #advance(level: Level): Level | null {
    // An operation invoked after the next return cannot take effect before it.
    const horizon = this.#returnOf(this.#byRank[level.rank] as number);
    const count = this.#known.length;
    for (;;) {
      const from = level.alternatives[level.alternative];
      if (from === undefined) {
        if (level.expanded) return null;
        level.expanded = true;
        this.#expand(level, horizon);
        continue;
      }
      if (level.cursor === this.#next[count]) {
        const observed = this.#findObservation(from.state, horizon);
        if (observed >= 0) {
          // No other operation needs to be tried here. If this is the first alternative, no other
          // alternative does either.
          level.cursor = count;
          if (level.alternative === 0) level.expanded = true;
          const deeper = this.#takeEffect(level, observed, from);
          if (deeper !== null) return deeper;
        }
      }
      while (level.cursor !== count) {
        const index = level.cursor;
        const operation = this.#known[index] as Op;
        if (operation.invokedAt > horizon) break;
        level.cursor = this.#next[index] as number;
        const state = this.#sequential.step(from.state, operation);
        if (state === undefined) continue;
        const deeper = this.#takeEffect(level, index, { state, used: from.used });
        if (deeper !== null) return deeper;
      }
      level.alternative += 1;
      level.cursor = this.#next[count] as number;
    }
  }

  /** Finds a read-only operation that matches this state, or returns -1 if there is none. */
  #findObservation(state: State, horizon: number): number {
    const count = this.#known.length;
    for (let index = this.#next[count] as number; index !== count; ) {
      const operation = this.#known[index] as Op;
      if (operation.invokedAt > horizon) break;
      const observes = this.#onlyObserves[index] as boolean;
      if (observes && this.#sequential.step(state, operation) === state) return index;
      index = this.#next[index] as number;
    }
    return -1;
  }

  #takeEffect(level: Level, index: number, to: Alternative): Level | null {
    let { rank, extras } = level;
    const own = this.#rankOf[index] as number;
    if (own === rank) {
      rank += 1;
      let at = 0;
      for (; extras[at] === rank; at += 1) rank += 1;
      extras = extras.slice(at);
    } else {
      extras = [...extras, own].sort((a, b) => a - b);
    }
    if (!this.#visit(rank, extras, to)) return null;
    const [previous, next] = [this.#previous[index] as number, this.#next[index] as number];
    this.#next[previous] = next;
    this.#previous[next] = previous;
    return this.#level(index, rank, extras, to);
  }

  #putBack(index: number): void {
    this.#next[this.#previous[index] as number] = index;
    this.#previous[this.#next[index] as number] = index;
  }

  /**
   * Adds the states that are reachable through unknown operations alone, starting with those that
   * need the fewest.
   */
  #expand(level: Level, horizon: number): void {
    for (let at = 0; at < level.alternatives.length; at += 1) {
      const from = level.alternatives[at] as Alternative;
      for (const [index, operation] of this.#unknown.entries()) {
        if (operation.invokedAt > horizon) break;
        const [word, bit] = [index >>> 5, 1 << (index & 31)];
        if (((from.used[word] as number) & bit) !== 0) continue;
        const state = this.#sequential.step(from.state, operation);
        if (state === undefined || state === from.state) continue;
        const used = from.used.slice();
        used[word] = (used[word] as number) | bit;
        const to = { state, used };
        if (this.#visit(level.rank, level.extras, to)) level.alternatives.push(to);
      }
    }
  }

  /** @returns false if a visited configuration covers this one */
  #visit(rank: number, extras: readonly number[], to: Alternative): boolean {
    const key = `${rank}|${extras.join(",")}|${typeof to.state}${to.state}`;
    const before = this.#visited.get(key);
    if (before?.some((used) => isSubset(used, to.used))) return false;
    this.#configurations += 1;
    const others = before?.filter((used) => !isSubset(to.used, used)) ?? [];
    this.#visited.set(key, [...others, to.used]);
    return true;
  }

  #returnOf(index: number): number {
    return this.#known[index]?.returnedAt as number;
  }
}

function isSubset(part: Uint32Array, whole: Uint32Array): boolean {
  for (let at = 0; at < part.length; at += 1) {
    if (((part[at] as number) & ~(whole[at] as number)) !== 0) return false;
  }
  return true;
}
