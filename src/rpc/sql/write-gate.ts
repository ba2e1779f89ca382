/**
 * The entry point for all writes from the network. It checks their size and then executes them or
 * forwards them to the leader. A write is forwarded at most once.
 */

import { type Failure, failure, toFailure } from "../../model/errors.ts";
import { type Limits, requestTooLarge } from "../../model/limits.ts";
import { batchBytes } from "../../model/write-action.ts";
import type {
  ExecuteSink,
  ForwardRead,
  NodeService,
  RunningWrite,
} from "../../ports/node-service.ts";
import type {
  ExecuteRequest,
  OpenSessionRequest,
  WriteOptions,
} from "../../wire/generated/messages.ts";
import { isCall } from "../../wire/procedure-codec.ts";
import type { Caller } from "../access/access.ts";
import type { ForwardedCall, Forwarder } from "./forwarder.ts";
import { detached } from "./request-inbox.ts";

const ONLY_IN_TRANSACTIONS = failure(
  "INVALID_ARGUMENT",
  "foreign_keys can be false only for an interactive transaction; set it in a BeginRequest",
);

export interface GatedWrite extends ForwardedCall {
  /** If true, a follower responds with NOT_LEADER instead of forwarding the write. */
  readonly noForward: boolean;
}

/**
 * Converts a wire request to a write. It avoids spreads, which are slow in V8, because it runs for
 * every write.
 */
export function toWrite(
  request: ExecuteRequest,
  caller: Caller,
  clientAddress = caller.clientAddress,
): GatedWrite {
  return {
    action:
      request.resolveTransaction === true
        ? { kind: "resolveTransaction" }
        : { kind: "batch", batch: detached(request.batch), isCall: isCall(request.batch) },
    session: request.session,
    sequence: request.sequence,
    acknowledgedThrough: request.acknowledgedThrough,
    follows: request.follows,
    timeoutMs: request.timeoutMs,
    noForward: request.noForward,
    user: caller.user,
    token: caller.token,
    clientAddress,
    delegation: caller.delegation,
    writeOptions: permittedOptions(request.writeOptions, caller),
  };
}

/** Removes `longRunning` unless the caller is an administrator. */
export function permittedOptions(
  options: WriteOptions | undefined,
  { role }: Caller,
): WriteOptions | undefined {
  if (options?.longRunning !== true || role === "admin") return options;
  return { ...options, longRunning: undefined };
}

export function toOpenSession(
  request: OpenSessionRequest,
  caller: Caller,
  clientAddress = caller.clientAddress,
): GatedWrite {
  const { timeoutMs, noForward } = request;
  const numbers = { session: 0, sequence: 0, acknowledgedThrough: 0 };
  return {
    action: { kind: "openSession" },
    ...numbers,
    timeoutMs,
    noForward,
    user: caller.user,
    token: caller.token,
    clientAddress,
    delegation: caller.delegation,
    writeOptions: permittedOptions(request.writeOptions, caller),
  };
}

export interface WriteGateParts {
  readonly node: NodeService;
  readonly limits: Limits;
  readonly forwarder: Forwarder;
  /** Timeout for writes that do not specify one. */
  readonly defaultTimeoutMs: number;
}

export class WriteGate {
  readonly #parts: WriteGateParts;

  constructor(parts: WriteGateParts) {
    this.#parts = parts;
  }

  /**
   * Returns a failure if this write cannot be accepted because too many forwarded writes are
   * pending, or null otherwise.
   */
  overloaded({ noForward, action, user }: GatedWrite): Failure | null {
    return noForward ? null : this.#parts.forwarder.full(batchBytes(action), user);
  }

  /** Executes or forwards a write. The sink is called once, and never synchronously. */
  execute(request: GatedWrite, sink: ExecuteSink): RunningWrite {
    const { node, limits, forwarder, defaultTimeoutMs } = this.#parts;
    const excess = checkRequestSize(batchBytes(request.action), limits);
    if (excess !== null) return failSoon(excess, sink);
    if (request.writeOptions?.foreignKeys === false) return failSoon(ONLY_IN_TRANSACTIONS, sink);
    if (request.noForward) return node.execute(request, sink);
    const allowedMs = request.timeoutMs === 0 ? defaultTimeoutMs : request.timeoutMs;
    const elsewhere = node.leaderElsewhere();
    if (elsewhere !== null) return forwarder.forward(elsewhere, request, allowedMs, sink);
    // This node is the leader, or has only just lost leadership.
    const startedMs = performance.now();
    let cancelled = false;
    let running = node.execute(request, {
      done: (result, index) => sink.done(result, index),
      failed: (failure) => {
        const leader = cancelled ? null : this.#leaderFor(failure);
        if (leader === null) {
          sink.failed(failure);
          return;
        }
        const leftMs = Math.floor(allowedMs - (performance.now() - startedMs));
        running = forwarder.forward(leader, request, Math.max(leftMs, 1), sink);
      },
    });
    return {
      cancel: (cause) => {
        cancelled = true;
        running.cancel(cause);
      },
    };
  }

  /** Returns the function that the node uses to forward this caller's reads to the leader. */
  readForwarderOf({ delegation }: Caller): ForwardRead {
    const { node, forwarder } = this.#parts;
    return (call, sink) => {
      const leader = node.leaderElsewhere();
      return leader === null ? null : forwarder.forwardRead(leader, call, delegation, sink);
    };
  }

  /**
   * Returns the address of the leader to forward a failed write to, or null if it cannot be
   * forwarded.
   */
  #leaderFor(failure: Failure): string | null {
    if (failure.code !== "NOT_LEADER" || failure.outcome !== "not-applied") return null;
    const { leaderAddress, address } = this.#parts.node.status();
    const leader = leaderAddress ?? (failure.facts["leader"] || null);
    return leader === address ? null : leader;
  }
}

/** Checks only the size of a request. Its statements are checked by the decoder. */
function checkRequestSize(bytes: number, limits: Limits): Failure | null {
  if (bytes <= limits.requestBytes) return null;
  return toFailure(requestTooLarge(bytes, limits.requestBytes));
}

function failSoon(failure: Failure, sink: ExecuteSink): RunningWrite {
  let cancelled = false;
  queueMicrotask(() => {
    if (!cancelled) sink.failed(failure);
  });
  return {
    cancel: () => {
      cancelled = true;
    },
  };
}
