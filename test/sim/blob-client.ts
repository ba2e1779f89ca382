/**
 * A simulated client that writes, reads and deletes blobs using the statements of `db.blob`. It
 * requires real SQLite.
 */

import {
  ABANDON,
  BEGIN_CONTENT,
  DISCARD,
  PUBLISH,
  PUT_CHUNK,
  REMOVE_CHUNKS,
  REMOVE_CONTENT,
  TOUCH_CONTENT,
} from "../../src/client/blob/blob-statements.ts";
import { BLOB_TABLES } from "../../src/client/core/blob-tables.ts";
import type { StatementResult } from "../../src/model/result.ts";
import type { StatementWithArgs } from "../../src/model/statement.ts";
import type { Value } from "../../src/model/value.ts";
import { decodeBatchResult, decodeRowChunk } from "../../src/wire/result-codec.ts";
import { encodeBatch, encodeScript, encodeStatement } from "../../src/wire/statement-codec.ts";
import { demand } from "./checkers/violation.ts";
import { type BlobRow, digestOf, LOOK_AT_BLOBS, type WholeBlobs } from "./checkers/whole-blobs.ts";
import { type SessionParts, SimSession, type Write } from "./sim-session.ts";

const NAMES = ["a", "b", "c"];
const CHUNKS_MAX = 5;
const CHUNK_BYTES = 90;

interface Upload {
  readonly name: string;
  readonly chunks: readonly Buffer[];
  /** The content id, or 0 if none has been assigned yet. */
  content: number;
  sent: number;
}

export class BlobClient extends SimSession {
  readonly #blobs: WholeBlobs;
  #upload: Upload | null = null;
  #made = 0;
  readonly #contents: number[] = [];

  constructor(parts: SessionParts, blobs: WholeBlobs) {
    super(parts);
    this.#blobs = blobs;
  }

  protected opened(): void {
    this.#upload = null;
    this.#write(encodeScript(BLOB_TABLES), () => {}, { mayGiveUp: false });
  }

  protected next(): void {
    if (this.isStopped) return;
    const { random } = this.parts;
    if (random.chance(0.3)) this.#sweep(this.#contents[random.below(this.#made + 1)] ?? 0);
    const what = this.#upload === null ? random.next() : 1;
    if (what < 0.2) this.#look();
    else if (what < 0.4) this.#delete(random.pick(NAMES));
    else if (this.#upload !== null) this.#goOn(this.#upload);
    else {
      this.#made += 1;
      const count = 1 + random.below(CHUNKS_MAX);
      const chunks = Array.from({ length: count }, (_, part) => {
        return Buffer.alloc(1 + random.below(CHUNK_BYTES), `${this.#made}.${part} `);
      });
      this.#upload = { name: random.pick(NAMES), chunks, content: 0, sent: 0 };
      this.#goOn(this.#upload);
    }
  }

  #goOn(upload: Upload): void {
    const { chunks, content, sent } = upload;
    const data = chunks[sent];
    if (content === 0) {
      this.#run([{ sql: BEGIN_CONTENT }], ([begun]) => {
        upload.content = Number(begun?.rows[0]?.["id"]);
        this.#contents.push(upload.content);
      });
    } else if (data !== undefined) {
      const touch = { sql: TOUCH_CONTENT, args: { content } };
      this.#run([touch, { sql: PUT_CHUNK, args: { content, part: sent, data } }], (results) => {
        const changes = results.map((result) => result.changes).join();
        demand(changes === "1,1", "a chunk is written once", () => `part ${sent}: ${changes}`);
        upload.sent += 1;
      });
    } else if (this.parts.random.chance(0.2)) this.#takeBack(content);
    else this.#publish(upload);
  }

  #publish({ name, chunks, content }: Upload): void {
    this.#upload = null;
    const bytes = Buffer.concat(chunks);
    const sha256 = digestOf(bytes);
    const terms = { name, type: null, size: bytes.length, sha256, chunkBytes: CHUNK_BYTES };
    this.#blobs.attempted(name, sha256);
    const done = ([published]: readonly StatementResult[]): void => {
      const count = published?.rows.length;
      demand(count === 1, "a content is published", () => `${name}: ${count} rows`);
      this.#blobs.acknowledged(name, sha256);
      this.parts.coverage.add("blobs published");
    };
    this.#run([{ sql: PUBLISH, args: { ...terms, content } }], done, () =>
      this.#blobs.refused(name),
    );
  }

  #takeBack(content: number): void {
    this.#upload = null;
    this.#run([{ sql: DISCARD, args: { content } }], ([discarded]) => {
      demand(discarded?.changes === 1, "a content is taken back", () => `${content}`);
      this.parts.coverage.add("blobs taken back");
    });
  }

  /** Garbage-collects a blob's content in any state, without waiting for the response. */
  #sweep(content: number): void {
    const args = { content };
    const sweep = [
      { sql: ABANDON, args },
      { sql: REMOVE_CHUNKS, args: { ...args, chunks: 2 } },
      { sql: REMOVE_CONTENT, args },
    ];
    const rest = { session: 0, sequence: 0, acknowledgedThrough: 0, user: "", timeoutMs: 1_000 };
    const action = { kind: "batch" as const, batch: encodeBatch(sweep) };
    this.ask(
      (node) => node.execute({ action, ...rest }, QUIET),
      () => {},
    );
  }

  #delete(name: string): void {
    this.#blobs.attempted(name, null);
    const done = (): void => {
      this.#blobs.acknowledged(name, null);
      this.parts.coverage.add("blobs deleted");
    };
    const statement = { sql: "DELETE FROM db_blob WHERE name = ?", args: [name] };
    this.#run([statement], done, () => this.#blobs.refused(name));
  }

  #run(
    statements: readonly StatementWithArgs[],
    done: (results: readonly StatementResult[]) => void,
    refused: () => void = () => {},
  ): void {
    this.#write(encodeBatch(statements), done, { mayGiveUp: true, refused });
  }

  #write(
    batch: Uint8Array,
    done: (results: readonly StatementResult[]) => void,
    { mayGiveUp, refused = () => {} }: { mayGiveUp: boolean; refused?: () => void },
  ): void {
    this.busy = true;
    const write: Write = this.numbered(
      batch,
      (result) => done(decodeBatchResult(result, "number")),
      (bySql) => {
        demand(!bySql, "a blob's statements do not fail", () => JSON.stringify(this.#upload));
        this.#upload = null;
        refused();
      },
    );
    this.send(write, mayGiveUp);
  }

  /** Performs a linearizable read of all blobs. */
  #look(): void {
    const next = (): void => this.later(5, () => this.next());
    const call = {
      statement: encodeStatement({ sql: LOOK_AT_BLOBS }),
      consistency: "linearizable" as const,
      ...{ atLeast: 0, maxStalenessMs: 0, timeoutMs: 1_000, window: 0 },
    };
    const rows: BlobRow[] = [];
    this.ask((node, once) => {
      node.query(call, {
        chunk: (bytes, isLast) => {
          rows.push(...decodeRowChunk(bytes, "number").rows.map(rowOf));
          if (!isLast) return;
          once(() => {
            this.#blobs.check(node.status().id, rows);
            next();
          });
        },
        failed: ({ code, message }) =>
          once(() => {
            if (!this.mayRetry(code)) throw new Error(`a read of blobs: ${code}: ${message}`);
            next();
          }),
      });
    }, next);
  }
}

const QUIET = { done: () => {}, failed: () => {} };

function rowOf([name, size, sha256, data]: readonly Value[]): BlobRow {
  return {
    name: String(name),
    size: Number(size),
    sha256: String(sha256),
    data: data instanceof Uint8Array ? data : null,
  };
}
