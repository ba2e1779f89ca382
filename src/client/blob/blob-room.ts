/**
 * A FIFO semaphore that limits the number of chunks in flight across all of a client's uploads. Waiting uploads do not read
 * from their sources.
 */

export class BlobRoom {
  #free: number;
  readonly #waiting: (() => void)[] = [];

  constructor(chunks: number) {
    this.#free = chunks;
  }

  /** Resolves when a slot is free. The caller must call `leave` afterwards. */
  async enter(): Promise<void> {
    if (this.#free > 0) {
      this.#free -= 1;
      return;
    }
    await new Promise<void>((resolve) => this.#waiting.push(resolve));
  }

  leave(): void {
    const next = this.#waiting.shift();
    if (next === undefined) this.#free += 1;
    else next();
  }
}

const CHUNKS = 16;
const rooms = new WeakMap<object, BlobRoom>();

/** Returns the client's semaphore. */
export function roomOf(client: object): BlobRoom {
  const known = rooms.get(client);
  if (known !== undefined) return known;
  const room = new BlobRoom(CHUNKS);
  rooms.set(client, room);
  return room;
}
