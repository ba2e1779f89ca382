/**
 * Entry point of a node's console thread, which keeps large results from delaying the node's
 * heartbeats.
 */

import { parentPort, workerData } from "node:worker_threads";
import { invariant } from "../std/invariant.ts";
import { ClientPool, type ConsoleTarget } from "./caller-clients.ts";
import type { AnswerPiece, ConsoleCall } from "./console-answer.ts";
import { ConsoleService } from "./console-service.ts";

export interface ConsoleThreadData extends ConsoleTarget {
  /** Id of the node. */
  readonly node: number;
}

/**
 * `start` and `next` each request one piece of a response. `end` is sent last, and cancels a call
 * that is still running.
 */
export type ToConsoleThread =
  | { readonly kind: "start"; readonly id: number; readonly call: ConsoleCall }
  | { readonly kind: "next" | "end"; readonly id: number };

export interface FromConsoleThread {
  readonly id: number;
  readonly piece: AnswerPiece | "complete" | "broken";
}

const port = parentPort;
invariant(port !== null, "this module runs in a worker thread");
const data = workerData as ConsoleThreadData;
const service = new ConsoleService(new ClientPool(data), { node: data.node, playground: null });
const answers = new Map<
  number,
  { pieces: AsyncGenerator<AnswerPiece, void>; ended: AbortController }
>();

port.on("message", async (message: ToConsoleThread) => {
  const { id } = message;
  if (message.kind === "start") {
    const ended = new AbortController();
    answers.set(id, { pieces: service.answer(message.call, ended.signal), ended });
  }
  const answer = answers.get(id);
  if (answer === undefined) return;
  if (message.kind === "end") {
    answers.delete(id);
    answer.ended.abort();
    await answer.pieces.return().catch(() => {});
    return;
  }
  const piece = await answer.pieces.next().then(
    ({ value }) => value ?? ("complete" as const),
    () => "broken" as const,
  );
  port.postMessage({ id, piece } satisfies FromConsoleThread);
});
