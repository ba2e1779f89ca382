/**
 * Forwards writes from a follower to the leader. It also forwards reads while the follower is
 * applying a long write. Each set of client credentials gets its own connection, so that the leader
 * can check them.
 */

import { type Carried, type Carrier, type Receipt, unexpected } from "../../client/call/call.ts";
import { KEEPALIVE_OPTIONS } from "../../client/connection/channel.ts";
import { Connection } from "../../client/connection/connection.ts";
import { BalsaError, type Failure, failure } from "../../model/errors.ts";
import type { Limits } from "../../model/limits.ts";
import { overloaded } from "../../model/overload.ts";
import { batchBytes } from "../../model/write-action.ts";
import type { Logger } from "../../ports/environment.ts";
import type {
  ExecuteCall,
  ExecuteSink,
  QueryCall,
  QueryCallSink,
  RunningWrite,
} from "../../ports/node-service.ts";
import { UserLimit } from "../../std/user-limit.ts";
import { OpenSessionResponseCodec } from "../../wire/generated/codecs.ts";
import type { RequestBody, ResponseBody } from "../../wire/sql-codec.ts";
import type { NodeTls } from "../node-tls.ts";
import { ForwardedRead } from "./forwarded-read.ts";

const NO_BATCH = new Uint8Array(0);
/** Time limit for the leader to confirm a new connection. */
const CONNECT_MS = 5_000;
/**
 * How long to wait for a former leader to respond, since it may still know the outcome of its
 * writes.
 */
const DEPOSED_MS = 300;
/**
 * Extra time added to a write's deadline, because the leader's own timeout error is more detailed.
 */
const GRACE_MS = 500;
/**
 * How often deadlines are checked. A periodic sweep is less precise but much cheaper than thousands
 * of timers.
 */
const SWEEP_MS = 100;
/**
 * A connection that has been idle for this long is closed when another is opened, since there can
 * be thousands of tokens.
 */
const IDLE_MS = 10_000;

export interface ForwardedCall extends ExecuteCall {
  /** See `Caller`. */
  readonly delegation: string | null;
}

export interface ForwarderParts {
  readonly limits: Limits;
  readonly logger: Logger;
  /** If absent, connections are not encrypted. */
  readonly tls?: NodeTls | null;
}

export class Forwarder {
  readonly #parts: ForwarderParts;
  readonly #connections = new Map<string, Connection>();
  #leader: string | null = null;
  readonly #count: UserLimit;
  readonly #bytes: UserLimit;
  #closed = false;
  #sweeper: NodeJS.Timeout | null = null;
  /** Each limit reuses a single failure object, so that it is encoded only once. */
  readonly #tooMany: Failure;
  readonly #tooManyBytes: Failure;

  constructor(parts: ForwarderParts) {
    this.#parts = parts;
    this.#count = new UserLimit(parts.limits.pendingWrites);
    this.#bytes = new UserLimit(parts.limits.pendingBytes);
    this.#tooMany = overloaded("forwardedWrites", parts.limits.pendingWrites);
    this.#tooManyBytes = overloaded("forwardedBytes", parts.limits.pendingBytes);
  }

  /**
   * Forwards a write. The sink is called once, and never synchronously.
   * @param timeoutMs a positive timeout, measured from now, that overrides the call's own
   */
  forward(leader: string, call: ForwardedCall, timeoutMs: number, sink: ExecuteSink): RunningWrite {
    const full = this.full(batchBytes(call.action), call.user);
    if (this.#closed || full !== null) {
      const refusal = full ?? failure("CLOSED", "the node is stopping");
      const timer = setImmediate(() => sink.failed(refusal));
      return { cancel: () => clearImmediate(timer) };
    }
    const write = new ForwardedWrite(this, leader, call, timeoutMs, sink);
    this.#count.add(call.user, 1);
    this.#bytes.add(call.user, write.bytes);
    this.#connectionTo(leader, call.delegation).send(write);
    this.#sweeper ??= setTimeout(this.#sweep, SWEEP_MS).unref();
    return write;
  }

  /**
   * Forwards a read. No limit applies here, because the node has already admitted it. @returns null
   * if the forwarder is closed
   */
  forwardRead(
    leader: string,
    call: QueryCall,
    delegation: string | null,
    sink: QueryCallSink,
  ): ForwardedRead | null {
    if (this.#closed) return null;
    const read = new ForwardedRead(call, sink);
    this.#connectionTo(leader, delegation).send(read);
    return read;
  }

  /**
   * Returns the reason why another write of this size would be refused, or null if it would be
   * accepted.
   */
  full(bytes: number, user: string): Failure | null {
    if (this.#count.isExceeded(user, 1)) return this.#tooMany;
    return this.#bytes.isExceeded(user, bytes) ? this.#tooManyBytes : null;
  }

  /**
   * Records the leader's address, if known. Writes sent to an unresponsive former leader fail
   * shortly afterwards.
   */
  leads(address: string | undefined): void {
    if (address === undefined || address === this.#leader) return;
    this.#leader = address;
    for (const connection of this.#connections.values()) {
      const leader = connection.address;
      if (leader === address) continue;
      setTimeout(() => {
        if (this.#leader !== leader) connection.close(unavailable(`${address} is now the leader`));
      }, DEPOSED_MS).unref();
    }
  }

  /** Closes all connections and fails the pending writes. */
  close(): void {
    this.#closed = true;
    if (this.#sweeper !== null) clearTimeout(this.#sweeper);
    for (const connection of this.#connections.values()) {
      connection.close(unavailable("this node is stopping"));
    }
  }

  #connectionTo(leader: string, delegation: string | null): Connection {
    const key = delegation === null ? leader : `${leader} ${delegation}`;
    const open = this.#connections.get(key);
    if (open !== undefined) return open;
    const idleAtMs = performance.now() - IDLE_MS;
    for (const other of this.#connections.values()) {
      if (other.isReady && other.outstanding === 0 && other.lastHeardAt < idleAtMs)
        other.close(unavailable("the connection was idle"));
    }
    const owner = {
      connectionReady: () => undefined,
      connectionLost: (_connection: Connection, { message }: BalsaError) => {
        this.#connections.delete(key);
        this.#parts.logger.info({ leader, reason: message }, "disconnected from the leader");
      },
    };
    const tls = this.#parts.tls?.credentialsFor(leader)?.withToken(delegation) ?? null;
    const connection = new Connection(leader, owner, CONNECT_MS, tls, KEEPALIVE_OPTIONS);
    this.#connections.set(key, connection);
    connection.open();
    return connection;
  }

  #sweep = (): void => {
    this.#sweeper = null;
    const nowMs = performance.now();
    for (const connection of this.#connections.values()) {
      for (const write of connection.requests()) {
        if (write instanceof ForwardedWrite && write.deadlineAtMs <= nowMs) this.#expire(write);
      }
    }
    if (this.#count.total > 0) this.#sweeper = setTimeout(this.#sweep, SWEEP_MS).unref();
  };

  #expire(write: ForwardedWrite): void {
    const { leader, sink } = write;
    const outcome = this.withdraw(write) ? "unknown" : "not-applied";
    const message = `the leader at ${leader} did not answer before the deadline`;
    sink.failed(failure("DEADLINE_EXCEEDED", message, outcome, { leader }));
  }

  /** Withdraws a write. @returns whether the leader may have received it */
  withdraw(write: ForwardedWrite): boolean {
    if (write.connection === null) return false;
    this.#release(write);
    return write.connection.drop(write);
  }

  #release({ bytes, user }: ForwardedWrite): void {
    this.#count.add(user, -1);
    this.#bytes.add(user, -bytes);
  }

  // --- events of a connection --------------------------------------------------------------------

  answered(write: ForwardedWrite): void {
    this.#release(write);
    write.respond();
  }

  refused(write: ForwardedWrite, failure: Failure): void {
    this.#release(write);
    write.sink.failed(failure);
  }

  lost(write: ForwardedWrite, error: BalsaError, sent: "sent" | "unsent"): void {
    this.#release(write);
    const { leader, sink } = write;
    const isSent = sent === "sent";
    const what = isSent ? "disconnected while the write was in progress" : "cannot be reached";
    const message = `the leader at ${leader} ${what}: ${error.message}`;
    const outcome = isSent ? "unknown" : "not-applied";
    // Defer the callback to avoid re-entering the code that closed the connection.
    setImmediate(() => sink.failed(failure("UNAVAILABLE", message, outcome, { leader })));
  }
}

/**
 * A forwarded write awaiting its response. All state is kept in one object, because thousands may
 * be pending under overload.
 */
class ForwardedWrite implements Carried, RunningWrite {
  id = 0;
  connection: Carrier | null = null;
  isSent = false;
  readonly owner: Forwarder;
  readonly leader: string;
  readonly user: string;
  readonly clientAddress: string | undefined;
  readonly bytes: number;
  readonly sink: ExecuteSink;
  readonly deadlineAtMs: number;
  readonly #body: RequestBody;
  #response: ResponseBody | null = null;

  constructor(
    owner: Forwarder,
    leader: string,
    call: ExecuteCall,
    timeoutMs: number,
    sink: ExecuteSink,
  ) {
    this.owner = owner;
    this.leader = leader;
    this.user = call.user;
    this.clientAddress = call.clientAddress;
    this.bytes = batchBytes(call.action);
    this.sink = sink;
    this.deadlineAtMs = performance.now() + timeoutMs + GRACE_MS;
    this.#body = toBody(call, timeoutMs);
  }

  body(): RequestBody {
    return this.#body;
  }

  receive(response: ResponseBody): Receipt {
    if (response.kind !== "execute" && response.kind !== "openSession") {
      throw unexpected(response.kind);
    }
    this.#response = response;
    return "last";
  }

  respond(): void {
    const response = this.#response;
    if (response?.kind === "execute") this.sink.done(response.result, response.index);
    else if (response?.kind === "openSession") {
      this.sink.done(OpenSessionResponseCodec.encode(response), response.index);
    }
  }

  cancel(): void {
    this.owner.withdraw(this);
  }
}

/** Builds the request field by field, because a spread would hit V8's slow path on every write. */
function toBody(call: ExecuteCall, timeoutMs: number): RequestBody {
  const { action } = call;
  const { writeOptions } = call;
  if (action.kind === "openSession")
    return { kind: "openSession", timeoutMs, noForward: true, writeOptions };
  return {
    kind: "execute",
    batch: action.kind === "batch" ? action.batch : NO_BATCH,
    session: call.session,
    sequence: call.sequence,
    acknowledgedThrough: call.acknowledgedThrough,
    follows: call.follows,
    timeoutMs,
    noForward: true,
    resolveTransaction: action.kind === "resolveTransaction" ? true : undefined,
    writeOptions,
  };
}

function unavailable(reason: string): BalsaError {
  return new BalsaError("UNAVAILABLE", reason);
}
