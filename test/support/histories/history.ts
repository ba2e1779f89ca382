/**
 * Records the operations of clients and their results, for linearizability.ts.
 *
 * All clients run in one process, so that their times are comparable.
 */

export interface Operation {
  /** The client is shown in reports, but the checker ignores it. */
  readonly client: string;
  /** Operations on different keys are independent. */
  readonly key: string;
  readonly kind: string;
  readonly input: unknown;
  /** The result, or null if it is unknown. */
  readonly output: unknown;
  /** The time in milliseconds from an arbitrary origin that all clients share. */
  readonly invokedAt: number;
  /**
   * This is null if the outcome is unknown. The operation may then take effect at any time after
   * invokedAt, or never.
   */
  readonly returnedAt: number | null;
}

/**
 * A pending operation. Call at most one of its methods, once. If none is called, the outcome is
 * unknown.
 */
export interface Pending<Op extends Operation> {
  returned(output: NonNullable<Op["output"]>): void;
  /** Records that the operation took effect but its result was lost. */
  applied(): void;
  /** Records that the operation had no effect and revealed nothing about the state. */
  nothing(): void;
}

type Start<Op extends Operation> = Op extends Operation
  ? Omit<Op, "output" | "invokedAt" | "returnedAt">
  : never;

interface Slot {
  operation: Operation;
  dropped: boolean;
}

export class History<Op extends Operation> {
  readonly #slots: Slot[] = [];
  readonly #now: () => number;
  #last = Number.NEGATIVE_INFINITY;

  constructor(now: () => number = () => performance.now()) {
    this.#now = now;
  }

  invoke(start: Start<Op>): Pending<Op> {
    const invoked = { ...start, output: null, invokedAt: this.#tick(), returnedAt: null };
    const slot: Slot = { operation: invoked, dropped: false };
    this.#slots.push(slot);
    const finish = (output: unknown) => {
      if (slot.operation.returnedAt !== null || slot.dropped) throw new Error("ended twice");
      slot.operation = { ...slot.operation, output, returnedAt: this.#tick() };
    };
    return {
      returned: finish,
      applied: () => finish(null),
      nothing: () => {
        finish(null);
        slot.dropped = true;
      },
    };
  }

  /** Returns all operations that may have had an effect, in invocation order. */
  operations(): Op[] {
    return this.#slots.filter((slot) => !slot.dropped).map((slot) => slot.operation as Op);
  }

  /**
   * Returns a strictly increasing time, so that events within one tick of the event loop keep their
   * order.
   */
  #tick(): number {
    this.#last = Math.max(this.#now(), this.#last + 1e-6);
    return this.#last;
  }
}
