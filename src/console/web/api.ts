/** Calls the console's server, as ../protocol.ts describes. */

import type { ConsoleCalls, ConsoleError, ConsoleStreams, WatchEvent } from "../protocol.ts";

type Calls = ConsoleCalls & ConsoleStreams;

/**
 * The token lasts as long as the tab. Unlike a cookie, it is never sent on behalf of another site.
 */
export const TOKEN_KEY = "balsa.token";
/** Dispatched on `window` when the server asks for a token. */
export const UNAUTHENTICATED = "balsa:unauthenticated";

/**
 * The database in the page's URL. Choosing another one loads the page again, so no result or
 * request can outlive the choice.
 */
export const DATABASE = new URLSearchParams(location.search).get("database") ?? "main";

/** A live query fails if the server sends nothing for this long. */
const SILENCE_MS_MAX = 10_000;

/**
 * The errors that the SQL itself causes. The server reports them only if no copy of the request can
 * take effect.
 */
const SQL_FAULT = /^(SQLITE_|REFUSED|INVALID_ARGUMENT|LIMIT_EXCEEDED)/;

let pendingWrites = 0;

export class CallError extends Error {
  readonly facts: ConsoleError;

  constructor(facts: ConsoleError) {
    super(facts.message);
    this.facts = facts;
  }
}

async function post(name: keyof Calls, request: object, signal: AbortSignal | null) {
  const token = sessionStorage.getItem(TOKEN_KEY);
  const headers = new Headers({ "content-type": "application/json" });
  if (token !== null) headers.set("authorization", `Bearer ${token}`);
  const body = JSON.stringify({ ...request, database: DATABASE });
  const response = await fetch(`api/${name}`, { method: "POST", headers, body, signal });
  if (response.ok) return response;
  const facts: ConsoleError | undefined = (await response.json()).error;
  if (facts?.outcome === undefined) throw new Error("the response is from a proxy");
  if (response.status === 401 && token === sessionStorage.getItem(TOKEN_KEY)) {
    // The sign-in form replaces the page that would report the outcome of a pending write.
    const detail = new CallError(pendingWrites > 0 ? { ...facts, outcome: "unknown" } : facts);
    dispatchEvent(new CustomEvent(UNAUTHENTICATED, { detail }));
  }
  throw new CallError(facts);
}

/**
 * Converts a failure without a response from Balsa, after which a change may or may not have been
 * made.
 */
function toCallError(error: unknown, canWrite = false): CallError {
  if (error instanceof CallError) return error;
  const isCancelled = error instanceof DOMException && error.name === "AbortError";
  return new CallError({
    code: isCancelled ? "CANCELLED" : "UNAVAILABLE",
    message: isCancelled ? "The request was cancelled." : `No response from ${location.host}.`,
    outcome: canWrite ? "unknown" : "not-applied",
    statementIndex: null,
  });
}

export async function call<Name extends keyof ConsoleCalls>(
  name: Name,
  request: Calls[Name]["request"],
  signal: AbortSignal | null = null,
): Promise<ConsoleCalls[Name]["response"]> {
  try {
    return await (await post(name, request, signal)).json();
  } catch (error) {
    throw toCallError(error, name === "sql" || name === "job");
  }
}

/**
 * Like `call`, for a request that may write. The write takes effect once, even if the browser
 * resends the request.
 */
export async function callOnce<Name extends "sql" | "job">(
  name: Name,
  request: Calls[Name]["request"],
  signal: AbortSignal | null = null,
): Promise<ConsoleCalls[Name]["response"]> {
  const { session } = await call("prepare", "sql" in request ? { sql: request.sql } : {}, signal);
  if (session === undefined) return await call(name, request, signal);
  pendingWrites += 1;
  try {
    return await call(name, { ...request, session }, signal);
  } catch (error) {
    const { facts } = error as CallError;
    if (facts.outcome !== "not-applied" || SQL_FAULT.test(facts.code)) throw error;
    // The server knows only about its own copy of the request.
    const message = `The write was not confirmed. The last attempt failed: ${facts.message}`;
    throw new CallError({ ...facts, outcome: "unknown", message });
  } finally {
    pendingWrites -= 1;
  }
}

/** Saves the file only if all of it has arrived. */
export async function downloadCsv(request: Calls["csv"]["request"], signal: AbortSignal) {
  try {
    const href = URL.createObjectURL(await (await post("csv", request, signal)).blob());
    Object.assign(document.createElement("a"), { href, download: "result.csv" }).click();
    setTimeout(() => URL.revokeObjectURL(href), 60_000);
  } catch (error) {
    if (error instanceof CallError || signal.aborted) throw toCallError(error);
    throw new Error(
      "The download broke off before the last row, so no file was saved. " +
        "The query may have failed, or returned text that is not UTF-8.",
    );
  }
}

/** Yields the results of a live query. It ends only by throwing. */
export async function* watch(request: Calls["watch"]["request"], signal: AbortSignal) {
  try {
    const { body } = await post("watch", request, signal);
    const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
    const read = () => {
      const timer = setTimeout(() => reader?.cancel(), SILENCE_MS_MAX);
      return reader?.read().finally(() => clearTimeout(timer));
    };
    let pending = "";
    for (let part = await read(); part?.done === false; part = await read()) {
      const lines = (pending + part.value).split("\n");
      pending = lines.pop() ?? "";
      for (const event of lines.map((line): WatchEvent => JSON.parse(line))) {
        if (event.kind === "error") throw new CallError(event.error);
        if (event.kind === "result") yield event.response;
      }
    }
    throw new Error("the stream has ended");
  } catch (error) {
    throw toCallError(error);
  }
}
