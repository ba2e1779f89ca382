/** A double-ended queue with amortized constant-time `push` and `shift`. */
export class Deque<T> {
  #items: (T | undefined)[] = [];
  #head = 0;

  get length(): number {
    return this.#items.length - this.#head;
  }

  push(item: T): void {
    this.#items.push(item);
  }

  first(): T | undefined {
    return this.#items[this.#head];
  }

  last(): T | undefined {
    return this.#items.at(-1);
  }

  toArray(): T[] {
    return this.#items.slice(this.#head) as T[];
  }

  shift(): T | undefined {
    if (this.#head === this.#items.length) return undefined;
    const item = this.#items[this.#head];
    this.#items[this.#head] = undefined;
    this.#head += 1;
    if (this.#head > 1024 && this.#head * 2 > this.#items.length) {
      this.#items = this.#items.slice(this.#head);
      this.#head = 0;
    }
    return item;
  }

  /** Inserts items at the front, preserving their order. */
  unshift(items: readonly T[]): void {
    this.#items = [...items, ...this.#items.slice(this.#head)];
    this.#head = 0;
  }

  /** Removes and returns all items. */
  drain(): T[] {
    const items = this.#items.slice(this.#head) as T[];
    this.#items = [];
    this.#head = 0;
    return items;
  }

  /** Removes and returns the items that match the predicate. The others keep their order. */
  removeWhere(matches: (item: T) => boolean): T[] {
    const out: T[] = [];
    const kept: T[] = [];
    for (const item of this.toArray()) (matches(item) ? out : kept).push(item);
    this.#items = kept;
    this.#head = 0;
    return out;
  }
}

/**
 * A queue with amortized constant-time cancellation. It is compacted when more than half of its
 * items are cancelled.
 */
export class CancellableQueue<T> extends Deque<T> {
  readonly #isCancelled: (item: T) => boolean;
  #cancelled = 0;

  constructor(isCancelled: (item: T) => boolean) {
    super();
    this.#isCancelled = isCancelled;
  }

  /** The number of items that are not cancelled. */
  get size(): number {
    return this.length - this.#cancelled;
  }

  /** Records that an item in the queue has been cancelled. */
  cancelled(): void {
    this.#cancelled += 1;
    if (this.#cancelled * 2 > this.length) this.removeWhere(() => false);
  }

  /** Returns the first item that is not cancelled. */
  override first(): T | undefined {
    let item = super.first();
    while (item !== undefined && this.#isCancelled(item)) {
      super.shift();
      this.#cancelled -= 1;
      item = super.first();
    }
    return item;
  }

  override shift(): T | undefined {
    return this.first() === undefined ? undefined : super.shift();
  }

  /** Empties the queue and returns the items that are not cancelled. */
  override drain(): T[] {
    return this.removeWhere(() => true);
  }

  /** Like `Deque.removeWhere`, but discards cancelled items first. */
  override removeWhere(matches: (item: T) => boolean): T[] {
    super.removeWhere(this.#isCancelled);
    this.#cancelled = 0;
    return super.removeWhere(matches);
  }
}
