/**
 * A simulated client session. Like the client library, it numbers its writes and retries each until
 * the outcome is known.
 */

import { MAIN } from "../../src/model/databases.ts";
import { isBalsaCode } from "../../src/model/errors.ts";
import type { NodeService } from "../../src/ports/node-service.ts";
import { OpenSessionResponseCodec } from "../../src/wire/generated/codecs.ts";
import { NOT_APPLIED } from "../../src/wire/result-codec.ts";
import type { Coverage } from "./coverage.ts";
import type { Prng } from "./prng.ts";
import type { Scheduler } from "./scheduler.ts";

export interface SessionParts {
  readonly scheduler: Scheduler;
  readonly random: Prng;
  readonly coverage: Coverage;
  /** Selects the database of the session. The default is main. */
  readonly writeOptions?: { readonly database: string } | undefined;
  /** The minimum mean delay between two steps of the client. The default is 0. */
  readonly paceMs?: number;
  /** Returns the nodes that are currently running. */
  nodes(): readonly NodeService[];
  /** Whether another program has written to main on any node. */
  hasMainChanged(): boolean;
  /** A violation or any other error stops the run. */
  fail(error: unknown): void;
}

/** The errors after which a write is retried. */
const RETRY = new Set([
  "NOT_LEADER",
  "NO_LEADER",
  "LEADERSHIP_LOST",
  "UNAVAILABLE",
  "OVERLOADED",
  "NO_SPACE",
  "DEADLINE_EXCEEDED",
  "CLOSED",
  "NOT_SERVING",
]);

export interface Write {
  /**
   * This is null if only the outcome is being queried. If the write was not applied by then, it
   * never will be.
   */
  batch: Uint8Array | null;
  readonly sequence: number;
  /** Whether every attempt so far has been answered with "not applied". */
  isDefinite: boolean;
  attempts: number;
  /** Called with an encoded balsa.v1.BatchResult. */
  done(result: Uint8Array): void;
  /**
   * Called if the write was not applied and will not be retried. `bySql` is true if SQLite rejected
   * it.
   */
  refused(bySql: boolean): void;
  /** Called if the outcome is unknown because the session has expired. */
  lost?(): void;
}

export abstract class SimSession {
  protected readonly parts: SessionParts;
  protected isStopped = false;
  protected session = 0;
  #sequence = 0;
  /** This is set while the outcome of a write is still unknown. */
  busy = false;

  constructor(parts: SessionParts) {
    this.parts = parts;
  }

  /** Called when a session has been opened. */
  protected abstract opened(): void;
  /** Called when no write is pending. */
  protected abstract next(): void;

  start(): void {
    this.later(10, () => this.#openSession());
  }

  /** Stops after the pending write. */
  stop(): void {
    this.isStopped = true;
  }

  /** Whether a request to this database may fail with this code, and is then retried. */
  protected mayRetry(code: string, database = this.parts.writeOptions?.database ?? MAIN): boolean {
    if (RETRY.has(code)) return true;
    return code === "DATABASE_REPAIRING" && database === MAIN && this.parts.hasMainChanged();
  }

  /** Whether the client expects this error, and does not retry after it. */
  protected isRefusal(_code: string): boolean {
    return false;
  }

  protected later(delayMs: number, run: () => void): void {
    const { scheduler, random, paceMs = 0 } = this.parts;
    scheduler.after(Math.max(delayMs, paceMs) * (0.5 + random.next()), () => {
      try {
        run();
      } catch (error) {
        this.parts.fail(error);
      }
    });
  }

  /**
   * A response may never arrive, because the process may die or the response may be lost. In that
   * case, `lost` runs once.
   */
  protected ask(
    send: (node: NodeService, once: (then: () => void) => void) => void,
    lost: () => void,
    prefersLeader = false,
  ): void {
    const { random, coverage } = this.parts;
    const nodes = this.parts.nodes();
    const leaders = prefersLeader ? nodes.filter((each) => each.status().role === "leader") : [];
    const node = nodes.length === 0 ? null : random.pick(leaders.length > 0 ? leaders : nodes);
    let open = true;
    const settle = (then: () => void): void => {
      if (!open) return;
      open = false;
      try {
        then();
      } catch (error) {
        this.parts.fail(error);
      }
    };
    // Sometimes the response is lost.
    const isLost = random.chance(0.01);
    const once = (then: () => void): void => {
      if (!isLost) settle(then);
      else coverage.add("lost answers");
    };
    this.later(1_500, () => settle(lost));
    if (node !== null) send(node, once);
  }

  #openSession(): void {
    if (this.isStopped) return;
    const again = (): void => this.later(50, () => this.#openSession());
    this.ask((node, once) => {
      const call = {
        action: { kind: "openSession" as const },
        writeOptions: this.parts.writeOptions,
        session: 0,
        sequence: 0,
        acknowledgedThrough: 0,
        user: "",
        timeoutMs: 1_000,
      };
      node.execute(call, {
        done: (result) =>
          once(() => {
            this.session = OpenSessionResponseCodec.decode(result).session;
            this.opened();
          }),
        failed: () => once(again),
      });
    }, again);
  }

  protected numbered(
    batch: Uint8Array,
    done: Write["done"],
    refused: (bySql: boolean) => void,
  ): Write {
    this.#sequence += 1;
    return { batch, sequence: this.#sequence, isDefinite: true, attempts: 0, done, refused };
  }

  protected send(write: Write, mayGiveUp: boolean): void {
    const { random, coverage } = this.parts;
    const again = (): void => {
      coverage.add("retries");
      this.later(30, () => this.send(write, mayGiveUp));
    };
    const finish = (then: () => void): void => {
      this.busy = false;
      then();
      this.later(5, () => this.next());
    };
    const { batch, sequence } = write;
    const session = this.session;
    const acknowledgedThrough = sequence - 1;
    const call = {
      action:
        batch === null
          ? { kind: "resolveTransaction" as const }
          : { kind: "batch" as const, batch },
      session,
      sequence,
      acknowledgedThrough,
      writeOptions: this.parts.writeOptions,
      user: "",
      timeoutMs: 1_000,
    };
    write.attempts += 1;
    const lost = (): void => {
      write.isDefinite = false;
      again();
    };
    this.ask((node, once) => {
      node.execute(call, {
        done: (result) =>
          once(() => {
            const isApplied = !Buffer.from(NOT_APPLIED).equals(result);
            finish(() => (isApplied ? write.done(result) : write.refused(false)));
          }),
        failed: ({ code, message, outcome }) =>
          once(() => {
            if (!isBalsaCode(code)) return finish(() => write.refused(true));
            if (this.isRefusal(code)) return finish(() => write.refused(false));
            if (code === "SESSION_EXPIRED") return this.#beginAnew(write, mayGiveUp);
            if (!this.mayRetry(code)) throw new Error(`unexpected failure ${code}: ${message}`);
            if (outcome !== "not-applied") {
              coverage.add("unknown outcomes");
              write.isDefinite = false;
            }
            if (mayGiveUp && write.isDefinite && random.chance(0.03))
              finish(() => write.refused(false));
            else again();
          }),
      });
    }, lost);
  }

  /** Writes from the old session are not retried, because their outcome is unknown. */
  #beginAnew(write: Write, isOfRow: boolean): void {
    this.parts.coverage.add("sessions expired");
    this.busy = false;
    if (isOfRow && write.isDefinite) write.refused(false);
    else write.lost?.();
    this.session = 0;
    this.#sequence = 0;
    this.#openSession();
  }
}
