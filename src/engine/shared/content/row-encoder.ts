/**
 * Encodes rows for hashing. Each value is prefixed with its type and length, so that distinct rows
 * encode differently.
 */

const BUFFER_BYTES = 64 * 1024;
/** The size of a value's header, which holds its type and length. */
const HEAD_BYTES = 5;
/** The buffer space needed for a header and a number that may follow it. */
const HEAD_ROOM = HEAD_BYTES + 8;
const KIND = { row: 0, null: 1, integer: 2, real: 3, text: 4, blob: 5 } as const;
/** A decoder replaces invalid UTF-8 with this character. */
const REPLACED = "\uFFFD";

export class RowBytes {
  readonly #sink: (bytes: Uint8Array) => void;
  readonly #buffer = Buffer.allocUnsafe(BUFFER_BYTES);
  /** It writes numbers several times as fast as the buffer's own methods. */
  readonly #view = new DataView(this.#buffer.buffer, this.#buffer.byteOffset, BUFFER_BYTES);
  #at = 0;

  constructor(sink: (bytes: Uint8Array) => void) {
    this.#sink = sink;
  }

  /**
   * Encodes values as better-sqlite3 returns them with safe integers.
   * @returns false, without encoding the row, if its text may have lost bytes and `mayLoseBytes` is
   *   not set
   */
  plain(row: readonly unknown[], mayLoseBytes = false): boolean {
    for (const value of row) {
      if (!mayLoseBytes && typeof value === "string" && value.includes(REPLACED)) return false;
    }
    this.#head(KIND.row, row.length);
    for (const value of row) {
      if (typeof value === "string") this.#text(value);
      else this.#value(value, KIND.blob);
    }
    return true;
  }

  /**
   * Encodes values whose text was read as blobs. Each value is followed by SQLite's name for its
   * type.
   */
  exact(row: readonly unknown[]): void {
    this.#head(KIND.row, row.length / 2);
    for (let at = 0; at < row.length; at += 2) {
      const value = row[at];
      if (typeof value === "string") this.#text(value);
      else this.#value(value, row[at + 1] === "text" ? KIND.text : KIND.blob);
    }
  }

  flush(): void {
    if (this.#at > 0) this.#sink(this.#buffer.subarray(0, this.#at));
    this.#at = 0;
  }

  #value(value: unknown, kind: number): void {
    if (typeof value === "bigint") {
      this.#head(KIND.integer, 8);
      this.#view.setBigInt64(this.#at, value, true);
      this.#at += 8;
    } else if (typeof value === "number") {
      this.#head(KIND.real, 8);
      this.#view.setFloat64(this.#at, value, true);
      this.#at += 8;
    } else if (value instanceof Uint8Array) this.#bytes(kind, value);
    else this.#head(KIND.null, 0);
  }

  #text(value: string): void {
    // A UTF-16 code unit takes at most three bytes in UTF-8.
    const room = HEAD_ROOM + value.length * 3;
    if (room > BUFFER_BYTES) return this.#bytes(KIND.text, Buffer.from(value));
    // Flush now, because the header is written after the text and must not trigger a flush.
    if (this.#at + room > BUFFER_BYTES) this.flush();
    const begin = this.#at + HEAD_BYTES;
    const size = this.#buffer.write(value, begin);
    this.#head(KIND.text, size);
    this.#at = begin + size;
  }

  #bytes(kind: number, value: Uint8Array): void {
    this.#head(kind, value.length);
    if (this.#at + value.length > BUFFER_BYTES) this.flush();
    if (value.length > BUFFER_BYTES) return this.#sink(value);
    this.#buffer.set(value, this.#at);
    this.#at += value.length;
  }

  /** Writes a value's type and length. */
  #head(kind: number, length: number): void {
    if (this.#at + HEAD_ROOM > BUFFER_BYTES) this.flush();
    this.#buffer[this.#at] = kind;
    this.#view.setUint32(this.#at + 1, length, true);
    this.#at += HEAD_BYTES;
  }
}
