/** The balsa.v1.Sql gRPC service, with its streaming and unary methods. */

import type {
  ServerDuplexStream,
  ServerWritableStream,
  UntypedServiceImplementation,
} from "@grpc/grpc-js";
import { BalsaError, type Failure, failure } from "../../model/errors.ts";
import type { RunningQuery } from "../../ports/engine.ts";
import type { Monitor } from "../../ports/monitor.ts";
import type { NodeService } from "../../ports/node-service.ts";
import {
  ExecuteRequestCodec,
  ExecuteResponseCodec,
  OpenSessionRequestCodec,
  QueryRequestCodec,
  QueryResponseCodec,
} from "../../wire/generated/codecs.ts";
import { lagOnWire, queriedDatabase } from "../../wire/sql-codec.ts";
import { outsideUtcByDefault } from "../../wire/statement-codec.ts";
import { toGrpc } from "../../wire/status.ts";
import type { Access } from "../access/access.ts";
import type { UnaryCall, UnaryCallback } from "../grpc-calls.ts";
import { asFailure, refuse, remainingMs } from "../grpc-calls.ts";
import { ConnectStream } from "./connect-stream.ts";
import { RefusalPace } from "./refusal-pace.ts";
import { TurnBudget } from "./request-inbox.ts";
import type { StreamBounds } from "./stream-bounds.ts";
import { type GatedWrite, toOpenSession, toWrite, type WriteGate } from "./write-gate.ts";

/** Maximum number of chunks that a unary query prefetches ahead of the client. */
const CHUNKS_AHEAD = 4;

export interface SqlServiceParts {
  readonly node: NodeService;
  readonly gate: WriteGate;
  readonly monitor: Pick<Monitor, "sent">;
  readonly bounds: StreamBounds;
  readonly access: Pick<Access, "callerOf" | "chargeOf" | "writeDenial" | "databaseDenial">;
}

export class SqlService {
  readonly #parts: SqlServiceParts;
  readonly #streams = new Set<ConnectStream>();
  readonly #turn = new TurnBudget();
  readonly #pace: RefusalPace;
  #draining = false;

  constructor(parts: SqlServiceParts) {
    this.#parts = parts;
    this.#pace = new RefusalPace(parts.bounds);
  }

  implementation(): UntypedServiceImplementation {
    const unary =
      (handle: (call: UnaryCall, callback: UnaryCallback) => void) =>
      (call: UnaryCall, callback: UnaryCallback) =>
        guarded(refuse.bind(null, callback), () => handle.call(this, call, callback));
    return {
      connect: (call: ServerDuplexStream<Buffer, Buffer>) => this.#connect(call),
      execute: unary(this.#execute),
      openSession: unary(this.#openSession),
      query: (call: ServerWritableStream<Buffer, Buffer>) => this.#query(call),
    };
  }

  /**
   * Ends each stream once its pending requests have finished. New streams are ended immediately.
   */
  drain(): void {
    this.#draining = true;
    for (const stream of this.#streams) stream.drain();
  }

  #connect(call: ServerDuplexStream<Buffer, Buffer>): void {
    const stream: ConnectStream = new ConnectStream(call, {
      ...this.#parts,
      caller: this.#parts.access.callerOf(call),
      charge: this.#parts.access.chargeOf(call),
      turn: this.#turn,
      pace: this.#pace,
      ended: () => this.#streams.delete(stream),
    });
    this.#streams.add(stream);
    stream.start();
    if (this.#draining) stream.drain();
  }

  #execute(call: UnaryCall, callback: UnaryCallback): void {
    const sent = ExecuteRequestCodec.decode(call.request);
    // Balsa's clients use neither unary method, and any other caller may be in any time zone.
    const outsideUtc = sent.writeOptions?.outsideUtc ?? true;
    const request = toWrite(
      { ...sent, writeOptions: { ...sent.writeOptions, outsideUtc } },
      this.#parts.access.callerOf(call),
    );
    this.#write(call, request, callback, (result, index) => {
      return ExecuteResponseCodec.encode({ result, index });
    });
  }

  #openSession(call: UnaryCall, callback: UnaryCallback): void {
    const request = OpenSessionRequestCodec.decode(call.request);
    const write = toOpenSession(request, this.#parts.access.callerOf(call));
    this.#write(call, write, callback, (result) => Buffer.from(result));
  }

  #write(
    call: UnaryCall,
    request: GatedWrite,
    callback: UnaryCallback,
    encode: (result: Uint8Array, index: number) => Buffer,
  ): void {
    const timeoutMs = remainingMs(request.timeoutMs, call.getDeadline());
    if (timeoutMs === null) {
      refuse(callback, tooLate());
      return;
    }
    const { access } = this.#parts;
    const denial = access.databaseDenial(access.callerOf(call), request.writeOptions?.database);
    if (denial !== null) return refuse(callback, denial);
    let settled = false;
    const running = this.#parts.gate.execute(
      { ...request, timeoutMs },
      {
        done: (result, index) => {
          settled = true;
          callback(null, encode(result, index));
        },
        failed: (failure) => {
          settled = true;
          refuse(callback, failure);
        },
      },
    );
    // grpc-js emits this event at the end of every call.
    call.on("cancelled", () => {
      if (!settled) running.cancel();
    });
  }

  #query(call: ServerWritableStream<Buffer, Buffer>): void {
    const fail = (reason: unknown) => call.emit("error", toGrpc(asFailure(reason)));
    guarded(fail, () => {
      const request = QueryRequestCodec.decode(call.request);
      const timeoutMs = remainingMs(request.timeoutMs, call.getDeadline());
      if (timeoutMs === null) {
        fail(tooLate());
        return;
      }
      let settled = false;
      const charge = this.#parts.access.chargeOf(call);
      const caller = this.#parts.access.callerOf(call);
      const database = queriedDatabase(request);
      const denial = this.#parts.access.databaseDenial(caller, database);
      if (denial !== null) return void fail(denial);
      const running: RunningQuery = this.#parts.node.query(
        {
          ...request,
          statement: outsideUtcByDefault(request.statement),
          database,
          timeoutMs,
          window: CHUNKS_AHEAD,
          watch: undefined,
          user: caller.user,
          databaseToken: caller.database === undefined ? undefined : caller.token,
          clientAddress: caller.clientAddress,
          forward: this.#parts.gate.readForwarderOf(caller),
        },
        {
          chunk: (chunk, done, served) => {
            if (call.cancelled) return;
            settled = done;
            charge(chunk.length);
            // Fetch the next chunk only after this one is sent, so that a slow client applies
            // backpressure to the reader.
            call.write(
              QueryResponseCodec.encode({ chunk, done, ...served, lagMs: lagOnWire(served.lagMs) }),
              () => {
                charge(-chunk.length);
                if (!done && !call.cancelled) running.fetch(1);
              },
            );
            if (done) call.end();
          },
          failed: (failure) => {
            settled = true;
            fail(failure);
          },
        },
      );
      call.on("cancelled", () => {
        if (!settled) running.cancel();
      });
    });
  }
}

/**
 * Runs a handler and reports any error to the caller. A BalsaError means that the request was
 * malformed. Any other error is a bug, so it is also rethrown asynchronously, where gRPC cannot
 * swallow it.
 */
function guarded(fail: (reason: unknown) => void, run: () => void): void {
  try {
    run();
  } catch (error) {
    fail(error);
    if (error instanceof BalsaError) return;
    setImmediate(() => {
      throw error;
    });
  }
}

function tooLate(): Failure {
  return failure("DEADLINE_EXCEEDED", "the deadline had passed when the request arrived");
}
