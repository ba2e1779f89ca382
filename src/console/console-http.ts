/**
 * The console's HTTP layer. It serves the page's files, keeps other websites out, and limits and
 * authenticates API requests.
 */

import { isUtf8 } from "node:buffer";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import type { IncomingHttpHeaders, IncomingMessage, ServerResponse } from "node:http";
import type { Socket } from "node:net";
import { type Failure, failure } from "../model/errors.ts";
import { limitExceeded } from "../model/limits.ts";
import { overloaded } from "../model/overload.ts";
import type { PageHandler } from "../rpc/http/http-handler.ts";
import { packageFile } from "../std/package-files.ts";
import { UserLimit } from "../std/user-limit.ts";
import {
  type AnswerPiece,
  type ConsoleBackend,
  type ConsoleCaller,
  errorPiece,
} from "./console-answer.ts";

const BASE = "/console/";
const API = `${BASE}api/`;
/** The built page, which is used even when this file runs from source. */
const FILES = packageFile("dist/console/web/");
/** A file name cannot leave the folder, because it has no slash and does not start with a dot. */
const FILE_NAME = /^\w[\w.-]*\.(\w+)$/;
const FILE_TYPES: ReadonlyMap<string, string> = new Map([
  ["html", "text/html"],
  ["js", "text/javascript"],
  ["css", "text/css"],
  ["svg", "image/svg+xml"],
  ["txt", "text/plain"],
]);

const COMMON_HEADERS = new Map([
  [
    "Content-Security-Policy",
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; " +
      "base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
  ],
  ["Cross-Origin-Opener-Policy", "same-origin"],
  ["Cross-Origin-Resource-Policy", "same-origin"],
  ["X-Frame-Options", "DENY"],
  ["X-Content-Type-Options", "nosniff"],
  ["Referrer-Policy", "same-origin"],
  ["Cache-Control", "no-store"],
  // Without this, nginx holds back live results.
  ["X-Accel-Buffering", "no"],
]);

/** Twice the maximum size of a script, to allow for JSON's escapes. */
const BODY_BYTES_MAX = 2 * 1024 * 1024;
/**
 * Maximum number of requests whose response has not been sent completely, shared among the users.
 */
const PENDING_MAX = 32;
/**
 * Streams have their own limit, because they stay open and hold on to results. A download counts as
 * several.
 */
const STREAMS_MAX = 32;
const STREAM_WEIGHTS: ReadonlyMap<string, number> = new Map([
  ["watch", 2],
  ["csv", 4],
]);
/**
 * How long a client may take to send a request or to read a piece of a response. It exceeds the
 * keep-alive timeout.
 */
const CLIENT_MS_MAX = 90_000;

const NOT_FOUND = errorPiece(failure("REFUSED", "the console has no such file"), 404);
const CROSS_SITE = errorPiece(
  failure("REFUSED", "the console accepts only JSON requests from its own page"),
  403,
);
/** HTTP/1.0 cannot distinguish a download that broke off from a complete one. */
const NO_CHUNKS = errorPiece(
  failure("REFUSED", "a download requires HTTP/1.1: configure the proxy to use it"),
);

export class ConsoleHttp implements PageHandler {
  readonly #backend: ConsoleBackend;
  readonly #pending = new UserLimit(PENDING_MAX);
  readonly #streams = new UserLimit(STREAMS_MAX);
  readonly #deadlines = new WeakMap<Socket, NodeJS.Timeout>();
  /** The files that exist. They are cached because anyone can request them. */
  readonly #files = new Map<string, Promise<Buffer | null>>();

  constructor(backend: ConsoleBackend) {
    this.#backend = backend;
  }

  /** Whether the request is for the console, or is a browser's request for `/`. */
  has(request: IncomingMessage): boolean {
    const path = pathOf(request);
    if (path === "/")
      return request.method === "GET" && /\btext\/html\b/.test(request.headers.accept ?? "");
    return `${path}/`.startsWith(BASE);
  }

  async answer(
    request: IncomingMessage,
    response: ServerResponse,
    authenticate: () => Promise<ConsoleCaller | Failure>,
  ): Promise<void> {
    const path = pathOf(request);
    response.setHeaders(COMMON_HEADERS);
    this.#awaitClient(request.socket);
    if (request.method === "GET" || request.method === "HEAD")
      return this.#sendFile(path, response);
    if (request.method !== "POST" || !path.startsWith(API)) return refuse(response, NOT_FOUND);
    if (!isFromOwnPage(request.headers)) return refuse(response, CROSS_SITE);
    if (request.httpVersion === "1.0" && path === `${API}csv`) return refuse(response, NO_CHUNKS);
    // Browsers never pipeline requests, and a queued response would not emit "close" when its
    // connection ends.
    if (response.socket === null) return void request.socket.destroy();
    const closed = new AbortController();
    response.once("close", () => closed.abort());
    const { signal } = closed;
    const caller = await authenticate();
    if (signal.aborted) return;
    if (!("role" in caller)) {
      // The console does not accept a token for one database, so the page must ask for another.
      const code = caller.code === "PERMISSION_DENIED" ? "UNAUTHENTICATED" : caller.code;
      return refuse(response, errorPiece({ ...caller, code }));
    }
    const name = path.slice(API.length);
    const weight = STREAM_WEIGHTS.get(name) ?? 1;
    const [limit, max] = STREAM_WEIGHTS.has(name)
      ? [this.#streams, STREAMS_MAX / weight]
      : [this.#pending, PENDING_MAX];
    if (limit.isExceeded(caller.user, weight))
      return refuse(response, errorPiece(overloaded("consoleRequests", max)));
    limit.add(caller.user, weight);
    signal.addEventListener("abort", () => limit.add(caller.user, -weight));
    try {
      const body = await receive(request);
      if (typeof body !== "string") return refuse(response, errorPiece(body));
      await this.#send(this.#backend.answer({ name, body, caller }, signal), response, signal);
    } catch {
      // The client has left, or the response broke off. Omitting the last chunk tells the client
      // that it is incomplete.
      response.destroy();
    }
  }

  close(): Promise<void> {
    return this.#backend.close();
  }

  async #send(
    pieces: AsyncIterable<AnswerPiece>,
    response: ServerResponse,
    signal: AbortSignal,
  ): Promise<void> {
    const { socket } = response.req;
    clearTimeout(this.#deadlines.get(socket));
    for await (const piece of pieces) {
      if (!response.headersSent) writeHead(response, piece);
      if (response.write(piece.text)) continue;
      this.#awaitClient(socket);
      await once(response, "drain", { signal });
      clearTimeout(this.#deadlines.get(socket));
    }
    this.#awaitClient(socket);
    response.end();
  }

  async #sendFile(path: string, response: ServerResponse): Promise<void> {
    // A node closes connections that have not sent an API request, which must not interrupt the
    // next request.
    response.setHeader("Connection", "close");
    if (!path.startsWith(BASE)) return void response.writeHead(302, { Location: `.${BASE}` }).end();
    const name = path.slice(BASE.length) || "index.html";
    const type = FILE_TYPES.get(FILE_NAME.exec(name)?.[1] ?? "");
    if (type === undefined) return refuse(response, NOT_FOUND);
    const reading = this.#files.get(name) ?? readFile(new URL(name, FILES)).catch(() => null);
    this.#files.set(name, reading);
    const content = await reading;
    if (content === null) {
      this.#files.delete(name);
      return refuse(response, NOT_FOUND);
    }
    response.setHeader("Content-Length", content.length);
    writeHead(response, { status: 200, type }).end(content);
  }

  /**
   * Closes the connection unless the client acts in time. Node's own timeouts do not apply on a
   * node's shared port.
   */
  #awaitClient(socket: Socket): void {
    if (socket.destroyed) return;
    const before = this.#deadlines.get(socket);
    if (before === undefined) socket.once("close", () => clearTimeout(this.#deadlines.get(socket)));
    clearTimeout(before);
    this.#deadlines.set(socket, setTimeout(() => socket.destroy(), CLIENT_MS_MAX).unref());
  }
}

/**
 * Detects requests from other origins, including other ports of the same host. Browsers send
 * `Sec-Fetch-Site` to secure and local addresses, and `Origin` everywhere. A browser that sends
 * neither still needs a preflight to post JSON, which is refused.
 */
function isFromOwnPage(headers: IncomingHttpHeaders): boolean {
  const { origin, host, "sec-fetch-site": site, "content-type": type = "" } = headers;
  if (!/^application\/json\s*(;|$)/i.test(type)) return false;
  if (site !== undefined) return site === "same-origin";
  return origin === undefined || (URL.canParse(origin) && new URL(origin).host === host);
}

/** Resolves with the request's body, or with the reason for refusing it. */
async function receive(request: IncomingMessage): Promise<string | Failure> {
  const parts: Buffer[] = [];
  let length = 0;
  for await (const part of request.iterator({ destroyOnReturn: false })) {
    length += part.length;
    if (length > BODY_BYTES_MAX) {
      return limitExceeded(
        "consoleBodyBytes",
        BODY_BYTES_MAX,
        "the request",
        "run large scripts with balsa shell < FILE",
      );
    }
    parts.push(part);
  }
  const body = Buffer.concat(parts);
  return isUtf8(body) ? body.toString() : failure("INVALID_ARGUMENT", "the body is not UTF-8");
}

function refuse(response: ServerResponse, piece: AnswerPiece): void {
  // Drain the body, because closing the connection with unread data could cause the response to be
  // lost.
  response.req.resume();
  // A node closes unauthenticated connections after a few seconds, so the browser must not reuse
  // this one.
  if (piece.status === 401) response.setHeader("Connection", "close");
  writeHead(response, piece).end(piece.text);
}

function writeHead(
  response: ServerResponse,
  { status, type }: Omit<AnswerPiece, "text">,
): ServerResponse {
  if (status === 401) response.setHeader("WWW-Authenticate", "Bearer");
  return response.writeHead(status, { "Content-Type": `${type}; charset=utf-8` });
}

function pathOf({ url = "" }: IncomingMessage): string {
  return url.replace(/\?.*/s, "");
}
