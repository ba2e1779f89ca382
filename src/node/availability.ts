/**
 * Why a node is not serving. Each component sets only its own reason, so none can clear or hide
 * another's by accident.
 */

import type { Logger } from "../ports/environment.ts";

/** The sources of reasons, in the order of their precedence. */
const SOURCES = [
  /** `balsa recover` has replaced this node's cluster. */
  "replaced",
  /** A fatal error has stopped the node. */
  "halted",
  /** The node has left Raft until it is restarted. */
  "withdrawn",
  "repair",
  "removed",
  /** The node cannot form or join its cluster. */
  "formation",
] as const;

type Source = (typeof SOURCES)[number];

export class Availability {
  readonly #reasons = new Map<Source, string>();
  readonly #logger: Logger;
  readonly #changed: () => void;

  constructor(logger: Logger, changed: () => void) {
    this.#logger = logger;
    this.#changed = changed;
  }

  /** The reason with the highest precedence, or null if there is none. */
  get reason(): string | null {
    const source = SOURCES.find((each) => this.has(each));
    return (source && this.#reasons.get(source)) ?? null;
  }

  has(source: Source): boolean {
    return this.#reasons.has(source);
  }

  /**
   * Whether the node rejects all requests. A removed leader still completes its writes, and
   * formation needs no refusal.
   */
  get isOutOfService(): boolean {
    return this.#reasons.size > Number(this.has("removed")) + Number(this.has("formation"));
  }

  /** Sets a source's reason, or clears it with null. */
  set(source: Source, reason: string | null, logLevel: "info" | "error" = "error"): void {
    if (reason === (this.#reasons.get(source) ?? null)) return;
    if (reason === null) this.#reasons.delete(source);
    else {
      this.#reasons.set(source, reason);
      this.#logger[logLevel](
        {},
        source === "withdrawn" ? `this node has stopped voting and serving: ${reason}` : reason,
      );
    }
    this.#changed();
  }
}
