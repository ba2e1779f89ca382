/**
 * The payload of a `measured` frame, which lists the samples of one request. A text that equals
 * the previous one on the pipe is sent as "".
 */

import type { StatementSample } from "../../../model/statement-sample.ts";
import { MessageReader } from "../../../wire/message-reader.ts";
import { MessageWriter } from "../../../wire/message-writer.ts";
import { TextCache } from "../../../wire/text-cache.ts";

const NS_PER_MS = 1e6;

export class SampleEncoder {
  readonly #writer = new MessageWriter();
  #text = "";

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
