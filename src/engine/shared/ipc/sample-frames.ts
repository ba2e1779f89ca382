/**
 * The payload of a `measured` frame, which lists the samples of one request. A text that equals
 * the previous one on the pipe is sent as "".
 *
 * A frame of its own adds about 5 % to a read by key. If such a read repeats the previous text, its
 * sample is therefore packed into the id of its response: 8 bits of rows, and 24 of time.
 */

import type { StatementSample } from "../../../model/statement-sample.ts";
import { MessageReader } from "../../../wire/message-reader.ts";
import { MessageWriter } from "../../../wire/message-writer.ts";
import { TextCache } from "../../../wire/text-cache.ts";

const NS_PER_MS = 1e6;
const TICKS_PER_MS = 10_000;

export class SampleEncoder {
  readonly #writer = new MessageWriter();
  #text = "";

  /** Packs the sample of one successful call, or returns null if it does not fit. */
  pack(sample: StatementSample | undefined): number | null {
    if (sample?.text !== this.#text) return null;
    const ticks = Math.round(sample.totalMs * TICKS_PER_MS);
    return sample.rows < 256 && ticks < 2 ** 24 ? ticks * 256 + sample.rows : null;
  }

  /** The result is valid only until the next call. */
  encode(samples: readonly StatementSample[]): Uint8Array {
    const writer = this.#writer.start();
    for (const { text, calls, errors, rows, bytes, totalMs, maxMs } of samples) {
      writer.string(text === this.#text ? "" : text);
      this.#text = text;
      writer.uint32(calls).uint32(errors).uint64(rows).uint64(bytes);
      writer.uint64(Math.round(totalMs * NS_PER_MS)).uint64(Math.round(maxMs * NS_PER_MS));
    }
    return writer.detach();
  }
}

export class SampleDecoder {
  readonly #texts = new TextCache();
  #text = "";

  /** @param bytes the size of the response */
  unpack(packed: number, bytes: number): StatementSample[] {
    const totalMs = (packed >>> 8) / TICKS_PER_MS;
    const rows = packed & 255;
    return [{ text: this.#text, calls: 1, errors: 0, rows, bytes, totalMs, maxMs: totalMs }];
  }

  decode(payload: Uint8Array): StatementSample[] {
    const reader = new MessageReader(payload);
    const samples: StatementSample[] = [];
    while (!reader.done) {
      this.#text = reader.knownString(this.#texts) || this.#text;
      samples.push({
        text: this.#text,
        calls: reader.uint32(),
        errors: reader.uint32(),
        rows: reader.uint64(),
        bytes: reader.uint64(),
        totalMs: reader.uint64() / NS_PER_MS,
        maxMs: reader.uint64() / NS_PER_MS,
      });
    }
    return samples;
  }
}
