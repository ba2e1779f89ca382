/**
 * Entry point of a libSQL worker thread, which keeps large requests from delaying the node's
 * heartbeats.
 */

import { parentPort, workerData } from "node:worker_threads";
import type { ConnectOptions } from "../client/index.ts";
import type { HttpAnswer, HttpRequest } from "../rpc/http/http-handler.ts";
import { invariant } from "../std/invariant.ts";
import { combined } from "./combined.ts";
import { LibsqlService } from "./libsql-service.ts";

export interface LibsqlThreadData {
  /** Options for the thread's cluster clients. */
  readonly options: ConnectOptions;
  /** Id of the node. */
  readonly node: number;
}

export interface ToLibsqlThread {
  readonly id: number;
  /** Null requests a shutdown. */
  readonly request: HttpRequest | null;
}

export interface FromLibsqlThread {
  readonly id: number;
  readonly answer: HttpAnswer;
  /** Whether the request's user has open streams in this thread. */
  readonly hasStreams: boolean;
}

const port = parentPort;
invariant(port !== null, "this module runs in a worker thread");
const data = workerData as LibsqlThreadData;
const service = new LibsqlService(data.options, data.node);
const send = combined<FromLibsqlThread>((messages) => port.postMessage(messages));

async function answer({ id, request }: ToLibsqlThread): Promise<void> {
  if (request === null) {
    await service.close();
    process.exit();
  }
  const { status, text, node } = await service.answer(request);
  send({
    id,
    answer: { status, body: text, node },
    hasStreams: service.hasStreams(request.caller.user),
  });
}

port.on("message", (messages: ToLibsqlThread[]) => {
  for (const message of messages) void answer(message);
});
