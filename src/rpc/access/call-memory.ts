/**
 * Limits the memory that gRPC calls hold: the call itself, received bytes that are not processed yet, and answers that the
 * client has not read. grpc-js limits only single messages, so this counts on the HTTP/2 stream below the call.
 */

import type { ServerHttp2Stream } from "node:http2";
import type { Failure } from "../../model/errors.ts";
import { overloaded } from "../../model/overload.ts";
import { UserLimit } from "../../std/user-limit.ts";

const MIB = 1024 * 1024;
export const CALL_MEMORY_BYTES = 256 * MIB;
/** Approximate size of the objects of an open call. */
const CALL_BYTES = 16 * 1024;
/** Time for the reason to reach the client before its stream is reset. */
const RESET_MS = 100;

/** Adds to the bytes that a call holds, which may end it. A negative number releases. */
export type Charge = (bytes: number) => void;

export interface MeteredCall {
  readonly stream: ServerHttp2Stream;
  /** The user whose share the call counts towards; undefined: none, or none yet. */
  user(): string | undefined;
  /** Called once, if the user exceeds its share. */
  end(why: Failure): void;
}

export class CallMemory {
  readonly #limit: UserLimit;
  readonly #exceeded: Failure;

  constructor(limitBytes: number) {
    this.#limit = new UserLimit(limitBytes);
    this.#exceeded = overloaded("callMemoryBytes", limitBytes, "unknown");
  }

  /** Counts what the call receives and sends until it closes. The method releases received bytes that it has processed. */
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
      // Not inside the code that has caused the charge.
      queueMicrotask(() => call.end(this.#exceeded));
      setTimeout(() => stream.destroy(), RESET_MS).unref();
    };
    stream.once("close", () => {
      isOver = true;
      if (user !== undefined) this.#limit.add(user, -charged);
    });

    // Unlike the event `data`, this also sees what a paused stream buffers.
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
