/**
 * An idle timeout for streaming administrative calls, which may run indefinitely as long as
 * messages keep arriving.
 */

import { BalsaError, toError } from "../../model/errors.ts";
import { clearTimeout, setTimeout } from "../../std/timers.ts";
import { fromGrpc, isServiceError } from "../../wire/status.ts";

/** Cancels a streaming call whose node sends nothing for `silenceMs`. */
export class SilenceTimer {
  readonly #timer: NodeJS.Timeout;
  #expired: BalsaError | null = null;

  constructor(call: { cancel(): void }, options: { endpoint: string; silenceMs: number }) {
    this.#timer = setTimeout(() => {
      const message = `${options.endpoint} has sent nothing for ${options.silenceMs} ms`;
      this.#expired = new BalsaError("DEADLINE_EXCEEDED", message);
      call.cancel();
    }, options.silenceMs);
  }

  restart(): void {
    this.#timer.refresh();
  }

  stop(): void {
    clearTimeout(this.#timer);
  }

  /** Returns the error to report for a call that failed with `error`. */
  explain(error: unknown): unknown {
    return (
      this.#expired ?? (isServiceError(error) ? toError(fromGrpc(error, "not-applied")) : error)
    );
  }
}
