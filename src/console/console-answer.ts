/**
 * The interface between the console's HTTP layer and its service, which may run in another thread.
 */

import { type Failure, isBalsaCode } from "../model/errors.ts";
import type { Role } from "../model/users.ts";
import type { ConsoleError } from "./protocol.ts";

/** An authenticated user of the console. */
export interface ConsoleCaller {
  /** ANONYMOUS if no credentials were needed. */
  readonly user: string;
  readonly role: Role;
  /**
   * The bearer token with which the console calls the nodes for this user, or null if no
   * credentials were needed.
   */
  readonly delegation: string | null;
  /** The browser's HOST:PORT. */
  readonly clientAddress?: string | undefined;
}

export interface ConsoleCall {
  /** The name of the endpoint. */
  readonly name: string;
  /** JSON text. */
  readonly body: string;
  readonly caller: ConsoleCaller;
}

/** A piece of a response. The first piece determines the status and the content type. */
export interface AnswerPiece {
  readonly status: number;
  readonly type: string;
  readonly text: string;
}

export interface ConsoleBackend {
  /**
   * Yields at least one piece, and computes each only when it is requested. Throws if the response
   * breaks off.
   */
  answer(call: ConsoleCall, signal: AbortSignal): AsyncGenerator<AnswerPiece, void>;
  close(): Promise<void>;
}

/** Any other code is the request's fault, and has status 400. */
const STATUS: { readonly [code in Failure["code"]]?: number } = {
  UNAUTHENTICATED: 401,
  PERMISSION_DENIED: 403,
  INTERNAL: 500,
  OVERLOADED: 503,
  UNAVAILABLE: 503,
  NOT_SERVING: 503,
  NO_LEADER: 503,
  DEADLINE_EXCEEDED: 503,
};

export function jsonPiece(value: unknown, status = 200): AnswerPiece {
  return { status, type: "application/json", text: JSON.stringify(value) };
}

export function errorPiece(why: Failure, status = STATUS[why.code] ?? 400): AnswerPiece {
  return jsonPiece({ error: consoleError(why) }, status);
}

export function consoleError({ code, message, outcome, statementIndex }: Failure): ConsoleError {
  // Balsa's own errors have the index 0 even if they do not concern a statement.
  const isOfStatement = !isBalsaCode(code) || statementIndex > 0;
  return { code, message, outcome, statementIndex: isOfStatement ? statementIndex : null };
}
