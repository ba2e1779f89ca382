/**
 * An open-addressing hash table of items, keyed by id.
 * Use it instead of a Map when entries are added and removed constantly. A Map's discarded backing
 * stores keep newer entries alive through minor garbage collections, which took a quarter of the
 * client's CPU time.
 */

const SLOTS_MIN = 64;
/**
 * Spreads ids that share their low bits (Knuth's multiplicative hashing: 2^32 divided by the golden
 * ratio).
 */
const SPREAD = 0x9e3779b1;

export class IdTable<T extends { readonly id: number }> {
  #slots: (T | null)[] = emptySlots(SLOTS_MIN);
  #mask = SLOTS_MIN - 1;
  #size = 0;

  get size(): number {
    return this.#size;
  }

  get(id: number): T | null {
    return this.#slots[this.#find(id)] ?? null;
  }

  has(id: number): boolean {
    return this.get(id) !== null;
  }

  /** Adds an item. Its id must not already be in the table. */
  add(item: T): void {
    if (this.#size * 2 >= this.#slots.length) this.#grow();
    this.#slots[this.#find(item.id)] = item;
    this.#size += 1;
  }

  /** Removes an item if it exists, and shifts colliding items back to close the gap. */
  delete(id: number): void {
    let hole = this.#find(id);
    if (this.#slots[hole] === null) return;
    this.#size -= 1;
    this.#slots[hole] = null;
    for (let at = (hole + 1) & this.#mask; ; at = (at + 1) & this.#mask) {
      const item = this.#slots[at] ?? null;
      if (item === null) return;
      const passed = (at - this.#home(item.id)) & this.#mask;
      if (passed < ((at - hole) & this.#mask)) continue;
      this.#slots[hole] = item;
      this.#slots[at] = null;
      hole = at;
    }
  }

  /** Returns the items in unspecified order. */
  values(): T[] {
    return this.#slots.filter((item) => item !== null);
  }

  clear(): void {
    this.#slots = emptySlots(SLOTS_MIN);
    this.#mask = SLOTS_MIN - 1;
    this.#size = 0;
  }

  #home(id: number): number {
    return (Math.imul(id, SPREAD) >>> 8) & this.#mask;
  }

  /** Returns the slot that holds this id, or the empty slot where it would be inserted. */
  #find(id: number): number {
    let at = this.#home(id);
    for (;;) {
      const item = this.#slots[at] ?? null;
      if (item === null || item.id === id) return at;
      at = (at + 1) & this.#mask;
    }
  }

  #grow(): void {
    const items = this.values();
    this.#slots = emptySlots(this.#slots.length * 2);
    this.#mask = this.#slots.length - 1;
    for (const item of items) this.#slots[this.#find(item.id)] = item;
  }
}

function emptySlots<T>(count: number): (T | null)[] {
  return new Array<T | null>(count).fill(null);
}
