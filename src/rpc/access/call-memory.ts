/**
 * Limits the memory held by gRPC calls: the call itself, received bytes that are not yet processed,
 * and responses that the client has not read. grpc-js only limits individual messages, so bytes are
 * counted on the underlying HTTP/2 stream.
 */

import type { ServerHttp2Stream } from "node:http2";
import type { Failure } from "../../model/errors.ts";
import { overloaded } from "../../model/overload.ts";
import { UserLimit } from "../../std/user-limit.ts";

const MIB = 1024 * 1024;
export const CALL_MEMORY_BYTES = 256 * MIB;
/** Approximate memory overhead of an open call. */
const CALL_BYTES = 16 * 1024;
/** Delay before the stream is reset, so that the error can reach the client. */
const RESET_MS = 100;

/**
 * Charges bytes to a call and aborts the call if the limit is exceeded. A negative number releases
 * bytes.
 */
export type Charge = (bytes: number) => void;

export interface MeteredCall {
  readonly stream: ServerHttp2Stream;
  /** Returns the user that the call is charged to, or undefined if there is none yet. */
  user(): string | undefined;
  /** Called once if the user's share is exceeded. */
  end(why: Failure): void;
}

export class CallMemory {
  readonly #limit: UserLimit;
  readonly #exceeded: Failure;

  constructor(limitBytes: number) {
    this.#limit = new UserLimit(limitBytes);
    this.#exceeded = overloaded("callMemoryBytes", limitBytes, "unknown");
  }

  /**
   * Meters the bytes that a call receives and sends until it closes. The handler must release the
   * bytes it has processed.
   */
  meter(call: MeteredCall): Charge {
    const { stream } = call;
    let user: string | undefined;
    let held = CALL_BYTES;
    let charged = 0;
    let isOver = false;
    const charge = (bytes: number) => {
      held += bytes;
      user ??= call.user();
      if (user === undefined || isOver) return;
      const more = held - charged;
      charged = held;
      this.#limit.add(user, more);
      if (more <= 0 || !this.#limit.isExceeded(user)) return;
      isOver = true;
      // Defer the abort to avoid re-entering the code that caused the charge.
      queueMicrotask(() => call.end(this.#exceeded));
      setTimeout(() => stream.destroy(), RESET_MS).unref();
    };
    stream.once("close", () => {
      isOver = true;
      if (user !== undefined) this.#limit.add(user, -charged);
    });

    // Unlike the `data` event, this also sees the bytes that a paused stream buffers.
    const push = stream.push.bind(stream);
    stream.push = (chunk: Buffer | null) => {
      if (chunk !== null) charge(chunk.length);
      return isOver && chunk !== null ? false : push(chunk);
    };
    const write = stream.write.bind(stream);
    stream.write = ((chunk: Buffer, written: (error?: Error | null) => void) => {
      charge(chunk.length);
      return write(chunk, (error) => {
        charge(-chunk.length);
        written(error);
      });
    }) as typeof stream.write;
    return charge;
  }
}
