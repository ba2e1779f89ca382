/**
 * Serves HTTP/1.1 on the node's port: health checks and metrics (one request per connection), and
 * protocols such as libSQL's.
 */

import { createServer, type IncomingMessage, type Server, type ServerResponse } from "node:http";
import type { Socket } from "node:net";
import { TLSSocket } from "node:tls";
import type { Failure } from "../../model/errors.ts";
import { nodeName } from "../../model/problems.ts";
import type { Logger } from "../../ports/environment.ts";
import type { Monitor } from "../../ports/monitor.ts";
import type { NodeService } from "../../ports/node-service.ts";
import { messageOf } from "../../std/error-message.ts";
import { terminalText } from "../../std/terminal-text.ts";
import type { Access } from "../access/access.ts";
import type { NodeTls } from "../node-tls.ts";
import { isAllowedHost } from "./allowed-hosts.ts";
import { HandledRequests } from "./handled-requests.ts";
import { type HealthCheck, HealthChecks } from "./health-checks.ts";
import type { HttpHandler, PageHandler } from "./http-handler.ts";

/**
 * Above this many connections, the oldest is closed, so that slow clients cannot block monitoring.
 */
const CONNECTIONS_MAX = 64;
/** Maximum time from the first byte of a request to the last byte of its response. */
const CONNECTION_MS_MAX = 10_000;
/**
 * Maximum pending requests per connection. Clients rarely pipeline, and Node imposes no limit of
 * its own.
 */
const PIPELINED_MAX = 32;
const HEAD_BYTES_MAX = 8 * 1024;
/**
 * Idle timeout for connections that use other protocols. Clients such as `fetch` reuse a connection
 * until it times out.
 */
const KEEP_ALIVE_MS = 60_000;

interface Answer {
  readonly status: number;
  readonly body: string;
}

const PATHS = `This is a Balsa node. It serves GET and HEAD requests for:
/               its role and the current leader
/console/       the web console
/livez          the process is running
/readyz         clients can use this node
/readyz?leader  the cluster has a leader: a linearizable read succeeds
/metrics        metrics for Prometheus

It also serves libSQL clients: createClient({ url: "http://HOST:PORT" })
Or POST SQL as JSON to /v1/execute: {"stmt": {"sql": "SELECT 1"}}
`;

const UNKNOWN_HOST: Answer = {
  status: 403,
  body: "The name in the Host header is not allowed: use the node's IP address, or add the name to --allowed-hosts.\n",
};

export interface HttpServiceParts {
  readonly node: NodeService;
  readonly monitor: Pick<Monitor, "metrics" | "sent">;
  readonly access: Pick<Access, "http">;
  readonly logger: Logger;
  /** The handler for an additional protocol, or null if there is none. */
  readonly handler: HttpHandler | null;
  /** Serves the web console. If absent, the node has none. */
  readonly pages?: PageHandler | undefined;
  /** See `isAllowedHost`. */
  readonly allowedHosts: readonly string[];
  /** Used to relay requests to other nodes. */
  readonly tls: NodeTls | null;
}

export class HttpService {
  readonly #server: Server;
  readonly #parts: HttpServiceParts;
  readonly #health: HealthChecks;
  readonly #handled: HandledRequests | null;
  /** Connections that have not sent a request to the protocol handler, in order of arrival. */
  readonly #connections = new Map<Socket, { readonly timer: NodeJS.Timeout; admit(): boolean }>();
  readonly #openRequests = new WeakMap<Socket, number>();

  constructor(parts: HttpServiceParts) {
    const { node, logger, handler } = parts;
    this.#parts = parts;
    this.#handled = handler === null ? null : new HandledRequests({ ...parts, handler });
    this.#health = new HealthChecks(node);
    const options = { maxHeaderSize: HEAD_BYTES_MAX, keepAliveTimeout: KEEP_ALIVE_MS };
    this.#server = createServer(options, (request, response) => {
      this.#answer(request, response).catch((error: unknown) => {
        // The client has disconnected.
        if (error === request.errored) return;
        logger.error({ url: request.url, error: messageOf(error) }, "an HTTP request failed");
        response.destroy();
      });
    });
  }

  /**
   * Takes over a paused socket whose first bytes have not been consumed.
   * @param admit counts the socket as a client, or closes it and returns false if there are too
   *   many clients
   */
  accept(socket: Socket, admit: () => boolean): void {
    if (this.#connections.size >= CONNECTIONS_MAX) {
      const [oldest] = this.#connections.keys();
      oldest?.destroy();
    }
    // Node's own HTTP timeouts only apply when the server itself listens on the port.
    const timer = setTimeout(() => socket.destroy(), CONNECTION_MS_MAX);
    this.#connections.set(socket, { timer, admit });
    socket.once("close", () => {
      clearTimeout(timer);
      this.#connections.delete(socket);
    });
    this.#server.emit("connection", socket);
    socket.resume();
  }

  /** Waits up to `graceMs` for the protocol handler's pending requests to finish. */
  async close(graceMs: number): Promise<void> {
    this.#health.close();
    await this.#parts.pages?.close();
    if (this.#handled === null) return;
    let timer: NodeJS.Timeout | undefined;
    const late = new Promise<void>((resolve) => {
      timer = setTimeout(resolve, graceMs);
    });
    await Promise.race([this.#handled.idle(), late]);
    clearTimeout(timer);
    this.#handled.close();
    await this.#parts.handler?.close();
  }

  async #answer(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const { socket, headers } = request;
    if (this.#countRequests(socket, 1) > PIPELINED_MAX) socket.destroy();
    response.once("close", () => this.#countRequests(socket, -1));
    if (socket.destroyed) return;
    if (!(socket instanceof TLSSocket || isAllowedHost(headers.host, this.#parts.allowedHosts))) {
      return respond(response, UNKNOWN_HOST);
    }
    const { pages, access } = this.#parts;
    if (pages?.has(request) === true) {
      if (request.method === "POST" && !this.#isClient(socket)) return;
      return pages.answer(request, response, () => access.http(request));
    }
    const isRead = request.method === "GET" || request.method === "HEAD";
    const path = pathOf(request);
    if (request.method === "POST" && this.#handled?.has(path) === true) {
      if (!this.#isClient(request.socket)) return;
      return this.#handled.answer(request, response, path);
    }
    const { status, body } = isRead ? await this.#get(request) : { status: 405, body: PATHS };
    if (status === 401) response.setHeader("WWW-Authenticate", "Bearer");
    if (!isRead) response.setHeader("Allow", "GET, HEAD");
    respond(response, { status, body });
  }

  #countRequests(socket: Socket, more: number): number {
    const count = (this.#openRequests.get(socket) ?? 0) + more;
    this.#openRequests.set(socket, count);
    return count;
  }

  /**
   * Counts the socket as a client on its first request. Returns false if it was closed because
   * there are too many clients.
   */
  #isClient(socket: Socket): boolean {
    const connection = this.#connections.get(socket);
    if (connection === undefined) return true;
    clearTimeout(connection.timer);
    this.#connections.delete(socket);
    return connection.admit();
  }

  async #get(request: IncomingMessage): Promise<Answer> {
    const path = pathOf(request);
    switch (path) {
      case "/": {
        const caller = await this.#parts.access.http(request);
        if (!("role" in caller)) return refusal(caller, `\n${PATHS}`);
        return { status: 200, body: `${roleText(this.#parts.node)}\n${PATHS}` };
      }
      case "/livez":
        return healthAnswer(this.#health.live());
      case "/readyz": {
        const checks = this.#health.ready();
        const query = request.url?.slice(path.length);
        if (new URLSearchParams(query).has("leader")) checks.push(await this.#health.leader());
        return healthAnswer(checks);
      }
      case "/metrics": {
        const caller = await this.#parts.access.http(request);
        if (!("role" in caller)) return refusal(caller);
        return { status: 200, body: await this.#parts.monitor.metrics() };
      }
      default:
        // Clients use these requests to discover which protocol versions are supported.
        if (this.#handled?.has(path) === true) return { status: 200, body: "" };
        return { status: 404, body: PATHS };
    }
  }
}

function respond(response: ServerResponse, { status, body }: Answer): void {
  response.writeHead(status, {
    // The version identifies the Prometheus text format, and other clients ignore it.
    "Content-Type": "text/plain; version=0.0.4; charset=utf-8",
    "Content-Length": Buffer.byteLength(body),
    "Cache-Control": "no-store",
    Connection: "close",
  });
  response.end(body);
}

function refusal({ code, message }: Failure, more = ""): Answer {
  return { status: code === "PERMISSION_DENIED" ? 403 : 401, body: `${message}\n${more}` };
}

function roleText(node: NodeService): string {
  const { id, role, leader, leaderAddress } = node.status();
  const known = leader === 0 ? "unknown" : nodeName({ id: leader, address: leaderAddress });
  return `node    ${id}\nrole    ${role}\nleader  ${known}\n`;
}

/** Formats one line per check, in the style of Kubernetes and etcd. */
function healthAnswer(checks: readonly HealthCheck[]): Answer {
  const lines = checks.map(({ name, problem }) =>
    problem === null ? `[+]${name} ok\n` : `[-]${name} failed: ${problem}\n`,
  );
  const isHealthy = checks.every(({ problem }) => problem === null);
  return { status: isHealthy ? 200 : 503, body: terminalText(lines) };
}

function pathOf({ url = "" }: IncomingMessage): string {
  return url.replace(/\?.*/s, "");
}
