/**
 * The state that the writer driver shares with its leader and follower halves. docs/ARCHITECTURE.md
 * has a state diagram.
 */

import type { Writer } from "../../ports/engine.ts";
import type { LogIndex } from "../../raft/entry.ts";

/**
 * The states in which a writer process exists.
 * - `starting`: it is opening the database.
 * - `following`: it applies committed entries.
 * - `leading`: it executes requests.
 * - `halted`: it receives no more work, because the data diverged, the file was changed externally,
 *   or the node is stopping.
 */
export type RunningKind = "starting" | "following" | "leading" | "halted";

export type WriterState =
  /** Not started yet, or killed permanently. */
  | { readonly kind: "closed"; readonly writer: null }
  /** The database file is being replaced. */
  | { readonly kind: "suspended"; readonly writer: null }
  /**
   * The process has exited. Unless the node is stopping, it is restarted, possibly after a backoff.
   */
  | { readonly kind: "exited"; readonly writer: null }
  | { readonly kind: RunningKind; readonly writer: Writer };

/**
 * While a node serves no reads, its SQLite transactions last up to this long. With random keys,
 * most of a COMMIT's time goes into writing index pages, and a longer transaction writes each page
 * for more rows.
 */
export const UNREAD_TRANSACTION_MS = 100;
/**
 * A transaction is lengthened only if the node handles at least this many writes at a time. With
 * fewer, it saves little.
 */
export const BUSY_WRITES_MIN = 8;

/** The writer's state and how far it has got in the log. */
export class WriterProgress {
  /** Only `WriterDriver` changes the state. */
  state: WriterState = { kind: "closed", writer: null };
  /** The last index that SQLite has committed. */
  applied: LogIndex = 0;
  /** The last index that SQLite has committed or is committing. */
  committing: LogIndex = 0;
  /** The last index that Raft has committed and that is durable in this node's log. */
  applicable: LogIndex = 0;
  /** The highest index that a read is waiting for. */
  demanded: LogIndex = 0;
  /**
   * Until this time, the node counts as serving reads. It is infinite if the application reads the
   * file directly.
   */
  readUntilMs = Number.NEGATIVE_INFINITY;
}
