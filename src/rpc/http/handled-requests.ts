/**
 * Enforces authentication, limits and connection deadlines for requests that are passed to an
 * `HttpHandler`.
 */

import { isUtf8 } from "node:buffer";
import type { IncomingHttpHeaders, IncomingMessage, ServerResponse } from "node:http";
import type { Socket } from "node:net";
import { hostname } from "node:os";
import type { Failure } from "../../model/errors.ts";
import {
  type HostTenant,
  NAMESPACE_HEADERS,
  NAMESPACE_REFUSAL,
  tenantOf,
} from "../../model/host-tenant.ts";
import { limitExceeded } from "../../model/limits.ts";
import { overloaded } from "../../model/overload.ts";
import { ANONYMOUS } from "../../model/users.ts";
import type { Monitor } from "../../ports/monitor.ts";
import type { NodeService } from "../../ports/node-service.ts";
import { UserLimit } from "../../std/user-limit.ts";
import { RELAYED_FOR_KEY } from "../../wire/status.ts";
import type { Access } from "../access/access.ts";
import type { NodeTls } from "../node-tls.ts";
import type { HttpAnswer, HttpHandler } from "./http-handler.ts";
import { HttpRelay } from "./http-relay.ts";

/**
 * This exceeds the maximum client request (7 MiB) because JSON is more verbose and base64 makes
 * blobs a third larger.
 */
const BODY_BYTES_MAX = 12 * 1024 * 1024;
/** Limits on all pending requests, shared among the users. Bytes are estimated by `parsedBytes`. */
const PENDING_BYTES_MAX = 192 * 1024 * 1024;
const PENDING_MAX = 4_096;
/**
 * Maximum total size of the responses that clients have not read yet. It exceeds the largest
 * possible response.
 */
const UNSENT_BYTES_MAX = 128 * 1024 * 1024;
/** Timeout for receiving a request body. */
const BODY_MS_MAX = 30_000;
/**
 * Time a client has to read a response and send the next request's headers. It exceeds the server's
 * `keepAliveTimeout`.
 */
const IDLE_MS_MAX = 90_000;

/** How many hosts are cached, and for how long: the members and the certificate can change. */
const HOSTS_MAX = 64;
const HOST_MS = 2_000;

const TOO_MANY = overloaded("httpRequests", PENDING_MAX);
const TOO_MANY_BYTES = overloaded("httpBytes", PENDING_BYTES_MAX);

interface Connection {
  deadline: NodeJS.Timeout | undefined;
  unsentBytes: number;
  /** The user that sent the connection's most recent request. */
  user: string;
}

export interface HandledRequestsParts {
  readonly handler: HttpHandler;
  readonly access: Pick<Access, "http">;
  readonly node: Pick<NodeService, "isRemoved" | "status">;
  readonly tls: NodeTls | null;
  readonly monitor: Pick<Monitor, "sent">;
  readonly allowedHosts: readonly string[];
}

export class HandledRequests {
  readonly #parts: HandledRequestsParts;
  readonly #relay: HttpRelay;
  readonly #connections = new Map<Socket, Connection>();
  readonly #tenants = new Map<string, { tenant: HostTenant | null; until: number }>();
  #pending = 0;
  readonly #requestShares = new UserLimit(PENDING_MAX);
  readonly #byteShares = new UserLimit(PENDING_BYTES_MAX);
  #unsentBytes = 0;
  #onIdle: () => void = () => {};

  constructor(parts: HandledRequestsParts) {
    this.#parts = parts;
    this.#relay = new HttpRelay(parts);
  }

  has(path: string): boolean {
    return this.#parts.handler.has(path);
  }

  async answer(request: IncomingMessage, response: ServerResponse, path: string): Promise<void> {
    const { socket } = request;
    this.#endWithin(socket, BODY_MS_MAX);
    this.#pending += 1;
    try {
      const { status, body } = await this.#answerTo(request, path);
      const length = Buffer.byteLength(body);
      this.#endWithin(socket, IDLE_MS_MAX);
      // Drain the rest of a rejected request's body, because closing the connection now could cause
      // the response to be lost.
      request.resume();
      response.writeHead(status, {
        "Content-Type": "application/json",
        "Content-Length": length,
        "Cache-Control": "no-store",
        ...(status === 401 ? { "WWW-Authenticate": "Bearer" } : {}),
      });
      this.#countUnsent(response, socket, length);
      response.end(body);
    } finally {
      this.#pending -= 1;
      if (this.#pending === 0) this.#onIdle();
    }
  }

  /** Resolves when no request is pending. */
  idle(): Promise<void> {
    if (this.#pending === 0) return Promise.resolve();
    return new Promise((resolve) => {
      this.#onIdle = resolve;
    });
  }

  /** Aborts all relayed requests. */
  close(): void {
    this.#relay.close();
  }

  async #answerTo(request: IncomingMessage, path: string): Promise<HttpAnswer> {
    const { handler, access, node } = this.#parts;
    const { headers, socket } = request;
    if (isFromWebPage(headers)) {
      return handler.refusal(403, "REFUSED", "requests from web pages are not accepted");
    }
    // libsql-server selects a database with these headers, so ignoring them would send the request
    // to main.
    if (NAMESPACE_HEADERS.some((name) => name in headers))
      return handler.refusal(400, "INVALID_ARGUMENT", NAMESPACE_REFUSAL);
    const caller = await access.http(request, "database");
    if (!("role" in caller)) {
      const status = caller.code === "UNAUTHENTICATED" ? 401 : 503;
      return handler.refusal(status, caller.code, caller.message);
    }
    if (node.isRemoved) {
      return handler.refusal(
        503,
        "NOT_SERVING",
        "this node was removed from the cluster: use another node",
      );
    }
    const { user } = caller;
    const connection = this.#connections.get(socket);
    if (connection !== undefined) connection.user = user;
    if (this.#requestShares.isExceeded(user, 1)) return this.#overloaded(TOO_MANY);
    const received = { user, bytes: 0 };
    this.#requestShares.add(user, 1);
    try {
      const body = await this.#receive(request, received);
      if (typeof body !== "string") return body;
      clearTimeout(this.#connections.get(socket)?.deadline);
      const answer = await handler.answer({ path, body, caller, tenant: this.#tenantOf(headers) });
      // A request is relayed at most once.
      if (answer.node === undefined || headers[RELAYED_FOR_KEY] !== undefined) return answer;
      return (await this.#relay.answer(answer.node, { path, body, caller })) ?? answer;
    } finally {
      this.#requestShares.add(user, -1);
      this.#byteShares.add(user, -received.bytes);
    }
  }

  #tenantOf(headers: IncomingHttpHeaders): HostTenant | null {
    // The relaying node has checked the client's host.
    if (headers[RELAYED_FOR_KEY] !== undefined) return null;
    const [forwarded = ""] = `${headers["x-forwarded-host"] ?? ""}`.split(",");
    return this.#tenantAt(forwarded.trim()) ?? this.#tenantAt(headers.host ?? "");
  }

  #tenantAt(address: string): HostTenant | null {
    const { node, tls, allowedHosts } = this.#parts;
    const known = this.#tenants.get(address);
    if (known !== undefined && performance.now() < known.until) return known.tenant;
    const tenant = tenantOf(address, () => [
      hostname(),
      ...allowedHosts,
      ...(tls?.credentials.hosts ?? []),
      ...node.status().members.flatMap((member) => member.address ?? []),
    ]);
    if (this.#tenants.size >= HOSTS_MAX) this.#tenants.clear();
    this.#tenants.set(address, { tenant, until: performance.now() + HOST_MS });
    return tenant;
  }

  #overloaded(why: Failure): HttpAnswer {
    this.#parts.monitor.sent(why);
    return this.#parts.handler.refusal(503, why.code, why.message);
  }

  /** Resolves with the request body, or with an error response. */
  #receive(
    request: IncomingMessage,
    received: { user: string; bytes: number },
  ): Promise<string | HttpAnswer> {
    const { handler } = this.#parts;
    const parts: Buffer[] = [];
    let length = 0;
    return new Promise((resolve, reject) => {
      const stop = (answer: HttpAnswer) => {
        request.pause().removeAllListeners("data");
        resolve(answer);
      };
      const refuse = (status: number, code: string, message: string) =>
        stop(handler.refusal(status, code, message));
      const tooLarge = (limit: string, value: number, subject: string) => {
        const { code, message } = limitExceeded(limit, value, subject, "split the request");
        refuse(413, code, message);
      };
      request.on("data", (part: Buffer) => {
        length += part.length;
        if (length > BODY_BYTES_MAX) return tooLarge("httpBodyBytes", BODY_BYTES_MAX, "the body");
        const bytes = parsedBytes(part);
        if (received.bytes + bytes > PENDING_BYTES_MAX) {
          return tooLarge("httpBytes", PENDING_BYTES_MAX, "the size of the parsed JSON");
        }
        if (this.#byteShares.isExceeded(received.user, bytes)) {
          return stop(this.#overloaded(TOO_MANY_BYTES));
        }
        received.bytes += bytes;
        this.#byteShares.add(received.user, bytes);
        parts.push(part);
      });
      request.on("end", () => {
        const body = Buffer.concat(parts);
        // Invalid bytes would otherwise be stored silently as U+FFFD.
        if (isUtf8(body)) resolve(body.toString());
        else refuse(400, "INVALID_ARGUMENT", "the body is not UTF-8");
      });
      request.on("error", reject);
    });
  }

  /** Counts a response against the limit until the client has read it. */
  #countUnsent(response: ServerResponse, socket: Socket, length: number): void {
    const connection = this.#connections.get(socket);
    if (connection === undefined) return;
    const count = (bytes: number) => {
      connection.unsentBytes += bytes;
      if (this.#connections.has(socket)) this.#unsentBytes += bytes;
    };
    count(length);
    response.once("finish", () => count(-length));
    if (this.#unsentBytes > UNSENT_BYTES_MAX) this.#closeSlowest();
  }

  /**
   * Closes connections until the unsent bytes are within the limit, starting with the largest
   * backlog of the slowest user.
   */
  #closeSlowest(): void {
    const totals = new Map<string, number>();
    for (const { user, unsentBytes } of this.#connections.values()) {
      totals.set(user, (totals.get(user) ?? 0) + unsentBytes);
    }
    const totalOf = ({ user }: Connection) => totals.get(user) ?? 0;
    const behind = [...this.#connections].filter(([, { unsentBytes }]) => unsentBytes > 0);
    behind.sort(([, a], [, b]) => totalOf(b) - totalOf(a) || b.unsentBytes - a.unsentBytes);
    for (const [socket] of behind) {
      if (this.#unsentBytes <= UNSENT_BYTES_MAX) return;
      socket.destroy();
      this.#forget(socket);
    }
  }

  /** Sets the connection's deadline, replacing any previous one. */
  #endWithin(socket: Socket, ms: number): void {
    let connection = this.#connections.get(socket);
    if (connection === undefined) {
      if (socket.destroyed) return;
      connection = { deadline: undefined, unsentBytes: 0, user: ANONYMOUS };
      this.#connections.set(socket, connection);
      socket.once("close", () => this.#forget(socket));
    }
    clearTimeout(connection.deadline);
    connection.deadline = setTimeout(() => socket.destroy(), ms);
  }

  #forget(socket: Socket): void {
    const connection = this.#connections.get(socket);
    if (connection === undefined) return;
    this.#connections.delete(socket);
    clearTimeout(connection.deadline);
    this.#unsentBytes -= connection.unsentBytes;
  }
}

/**
 * Detects requests from web pages, which must not be able to reach a node on the visitor's machine.
 * Browsers add headers that a page cannot remove. Very old browsers do not, but they send a
 * preflight request before posting JSON. Other clients may send any content type, or none.
 */
function isFromWebPage(headers: IncomingHttpHeaders): boolean {
  const { origin, "content-type": type = "", "user-agent": agent = "" } = headers;
  if (origin !== undefined || headers["sec-fetch-site"] !== undefined) return true;
  return /^(?:Mozilla|Opera)/i.test(agent) && !/^application\/json\b/i.test(type);
}

/**
 * Estimates how much memory a piece of JSON occupies once parsed. For example, the three bytes
 * `{},` grow to nearly 100.
 */
function parsedBytes(json: Buffer): number {
  let bytes = 3 * json.length;
  for (let at = 0; at < json.length; at += 1) {
    const byte = json[at];
    if (byte === 0x7b /* { */ || byte === 0x5b /* [ */) bytes += 72;
    else if (byte === 0x2c /* , */) bytes += 16;
  }
  return bytes;
}
