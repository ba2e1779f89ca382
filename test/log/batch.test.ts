/** Tests batches at the end of a memory chunk, and the reuse of chunks. */

import { describe, expect, test } from "vitest";
import { Arena, Batch, type PooledBuffer } from "../../src/log/batch.ts";
import { BATCH_HEADER_BYTES, RecordType, readRecord } from "../../src/log/format.ts";
import { entry, hard } from "./harness.ts";

const CHUNK_BYTES = 1024 * 1024;

/** Returns the types of a batch's records. Throws if a record is corrupt. */
function typesIn(batch: Batch): number[] {
  const bytes = batch.close();
  const types: number[] = [];
  let at = BATCH_HEADER_BYTES;
  for (let count = 0; count < batch.records; count += 1) {
    const record = readRecord(bytes, at, bytes.length);
    if (record === null) throw new Error(`record ${count} is damaged`);
    types.push(record.type);
    at = record.end;
  }
  return types;
}

/**
 * Creates an arena whose chunk has `left` bytes free, and the batch that fills the rest of the
 * chunk.
 */
function filledTo(left: number): { arena: Arena; before: Batch } {
  const arena = new Arena();
  const before = new Batch(arena, 0);
  const header = BATCH_HEADER_BYTES + 32;
  before.addEntry(entry(1, 1, new Uint8Array(CHUNK_BYTES - header - left).fill(7)));
  return { arena, before };
}

describe("a batch at the end of a chunk", () => {
  const records = {
    "a hard state record": (batch: Batch) => batch.addHardState(hard(3, 1, 2)),
    "a base record": (batch: Batch) => batch.addBase({ index: 1, term: 1 }),
    "a restart record": (batch: Batch) => batch.addRestart({ index: 1, term: 1 }),
    "an entry": (batch: Batch) => batch.addEntry(entry(2, 1)),
  };
  const kinds = [RecordType.HardState, RecordType.Base, RecordType.Restart, RecordType.Entry];

  for (const [at, [name, add]] of Object.entries(records).entries()) {
    test(`${name} that does not fit in a chunk moves to the next chunk along with its batch`, () => {
      for (let left = 0; left <= 256; left += 8) {
        const { arena, before } = filledTo(left);
        const kept = Buffer.from(before.close());
        const batch = new Batch(arena, 1);
        add(batch);
        add(batch);
        expect([left, ...typesIn(batch)]).toEqual([left, kinds[at], kinds[at]]);
        expect(before.close().equals(kept)).toBe(true);
      }
    });
  }
});

describe("the arena", () => {
  /** Fills most of a chunk, so that the next batch needs a new chunk. */
  const written = (arena: Arena): PooledBuffer => {
    const batch = new Batch(arena, 0);
    batch.addEntry(entry(1, 1, new Uint8Array(CHUNK_BYTES - 4_096)));
    batch.close();
    batch.release();
    return batch.chunk;
  };

  test("the arena reuses a chunk once no batch or entry refers to it", () => {
    const arena = new Arena();
    const first = written(arena);
    const second = written(arena);
    expect(second).not.toBe(first);
    expect(written(arena)).toBe(first);
    expect(written(arena)).toBe(second);
  });

  test("the arena does not reuse a chunk that still holds a recent entry", () => {
    const arena = new Arena();
    const first = written(arena);
    first.hold();
    const others = [written(arena), written(arena), written(arena)];
    expect(others).not.toContain(first);
    first.release();
    expect([written(arena), written(arena), written(arena)]).toContain(first);
  });

  test("the arena does not reuse a chunk until its batches have been written or moved", () => {
    const arena = new Arena();
    const batch = new Batch(arena, 0);
    batch.addEntry(entry(1, 1, new Uint8Array(8_192)));
    const first = batch.chunk;
    expect([written(arena), written(arena), written(arena)]).not.toContain(first);
    batch.addEntry(entry(2, 1, new Uint8Array(CHUNK_BYTES / 2)));
    expect(batch.chunk).not.toBe(first);
    expect([written(arena), written(arena), written(arena)]).toContain(first);
  });
});
