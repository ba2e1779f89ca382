/**
 * The interface through which a client uses a node in its own process. embedded/embedded-client.ts
 * implements it.
 */

import type { Call } from "../call/call.ts";

export interface LocalNode {
  /** Waits up to `waitMs` until the node has applied a log entry. Never rejects. */
  waitForIndex(index: number, waitMs: number, database: string): Promise<void>;
  /** Answers a new call from the node's files, or else calls `send`. */
  serve(call: Call, send: () => void): void;
  /**
   * Reports that the caller has seen data without its log index, through an error or a transaction
   * that was rolled back.
   */
  sawUnindexed(): void;
}
