/**
 * Fast path for decoding the most common batch, a single statement with positional parameters. It
 * avoids intermediate objects. All other batches are handled by decodeBatch.
 */

import type { ConnectionState } from "../model/connection.ts";
import { BalsaError } from "../model/errors.ts";
import { PARAMETERS_MAX } from "../model/limits.ts";
import { BATCH, STATEMENT } from "./generated/tags.ts";
import { MessageReader } from "./message-reader.ts";
import { readConnection } from "./statement-codec.ts";
import { TextCache } from "./text-cache.ts";
import { readSqliteValue, type SqliteValue } from "./value-codec.ts";

export class PlainBatchReader {
  readonly #texts = new TextCache();
  /** The SQL text of the most recently read batch. */
  sql = "";
  /**
   * The parameters of the most recent batch, ready for binding. The array is reused, and blobs are
   * views of the input.
   */
  readonly values: SqliteValue[] = [];
  /** The connection state of the most recent batch, or null if it has none. */
  connection: ConnectionState | null = null;

  /** Decodes a batch. Returns false if it is malformed or not eligible for the fast path. */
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
      if (tag !== STATEMENT.args || count === PARAMETERS_MAX) return false;
      this.values[count] = readSqliteValue(reader);
      count += 1;
    }
    if (this.values.length > count) this.values.length = count;
    reader.leave(outer);
    this.connection = null;
    if (reader.done) return true;
    if (reader.tag() !== BATCH.connection) return false;
    this.connection = reader.inside(readConnection);
    return reader.done;
  }
}
