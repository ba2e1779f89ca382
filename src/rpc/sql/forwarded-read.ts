/**
 * A read that a follower has forwarded to the leader. The leader's chunks are passed on to the
 * client.
 */

import { type Carried, type Carrier, type Receipt, unexpected } from "../../client/call/call.ts";
import { servedOf } from "../../client/call/served.ts";
import { failure } from "../../model/errors.ts";
import type { RunningQuery } from "../../ports/engine.ts";
import type { QueryCall, QueryCallSink } from "../../ports/node-service.ts";
import type { RequestBody, ResponseBody } from "../../wire/sql-codec.ts";

export class ForwardedRead implements Carried, RunningQuery {
  id = 0;
  connection: Carrier | null = null;
  isSent = false;
  readonly owner: Carried["owner"];
  readonly clientAddress: string | undefined;
  readonly #call: QueryCall;
  readonly #sink: QueryCallSink;

  constructor(call: QueryCall, sink: QueryCallSink) {
    this.clientAddress = call.clientAddress;
    this.#call = call;
    this.#sink = sink;
    this.owner = {
      answered: () => {},
      refused: (_read, why) => sink.failed(why),
      lost: (_read, { message }) => {
        const why = failure(
          "UNAVAILABLE",
          `the read was forwarded to the leader, which cannot be reached: ${message}`,
        );
        // Defer the callback to avoid re-entering the code that closed the connection.
        setImmediate(() => sink.failed(why));
      },
    };
  }

  body(): RequestBody {
    return { ...this.#call, kind: "query" };
  }

  receive(response: ResponseBody): Receipt {
    if (response.kind !== "query") throw unexpected(response.kind);
    const { chunk, done, node, index } = response;
    this.#sink.chunk(chunk, done, { node, index, lagMs: servedOf(response).lagMs ?? -1 });
    return done ? "last" : "more";
  }

  fetch(chunks: number): void {
    this.connection?.fetch(this, chunks);
  }

  cancel(): void {
    this.connection?.drop(this);
  }
}
