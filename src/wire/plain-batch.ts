/**
 * Fast decoder for the most frequent batch: one statement with positional values. Creates no object for each part.
 * Any other batch is left to decodeBatch.
 */

import { BalsaError } from "../model/errors.ts";
import { BATCH, STATEMENT } from "./generated/tags.ts";
import { MessageReader } from "./message-reader.ts";
import { TextCache } from "./text-cache.ts";
import { readSqliteValue, type SqliteValue } from "./value-codec.ts";

export class PlainBatchReader {
  readonly #texts = new TextCache();
  /** Text of the batch that was read last. */
  sql = "";
  /** Values of that batch, as SQLite binds them; the same array each time. A blob is a view. */
  readonly values: SqliteValue[] = [];
  /** That batch has the state of a connection, which is not decoded. */
  hasConnection = false;

  /** @returns false for another kind of batch, and for a malformed one */
  read(batch: Uint8Array): boolean {
    try {
      return this.#read(new MessageReader(batch));
    } catch (error) {
      if (error instanceof BalsaError) return false;
      throw error;
    }
  }

  #read(reader: MessageReader): boolean {
    if (reader.tag() !== BATCH.statements) return false;
    const outer = reader.enter();
    if (reader.tag() !== STATEMENT.sql) return false;
    this.sql = reader.knownString(this.#texts);
    let count = 0;
    for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
      if (tag !== STATEMENT.args) return false;
      this.values[count] = readSqliteValue(reader);
      count += 1;
    }
    if (this.values.length > count) this.values.length = count;
    reader.leave(outer);
    this.hasConnection = !reader.done;
    if (!this.hasConnection) return true;
    if (reader.tag() !== BATCH.connection) return false;
    reader.skip(BATCH.connection);
    return reader.done;
  }
}
