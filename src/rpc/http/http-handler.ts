/**
 * Interfaces for serving web pages, and an additional protocol with POST requests to its own paths,
 * on the node's port.
 */

import type { IncomingMessage, ServerResponse } from "node:http";
import type { Failure } from "../../model/errors.ts";
import type { HostTenant } from "../../model/host-tenant.ts";
import type { Caller } from "../access/access.ts";

export interface HttpRequest {
  readonly path: string;
  /** JSON text. */
  readonly body: string;
  readonly caller: Caller;
  /** The database that the host name may stand for. */
  readonly tenant?: HostTenant | null;
}

export interface HttpAnswer {
  readonly status: number;
  /** JSON text. */
  readonly body: string;
  /**
   * The id of another node that should handle the request. This response is used only if that node
   * is unreachable.
   */
  readonly node?: number | undefined;
}

export interface HttpHandler {
  /** Whether the handler serves this path. */
  has(path: string): boolean;
  answer(request: HttpRequest): Promise<HttpAnswer>;
  /** Formats an error response for a request that was refused before it reached the handler. */
  refusal(status: number, code: string, message: string): HttpAnswer;
  close(): Promise<void>;
}

/**
 * Serves requests from browsers. It enforces its own limits, and refuses requests from other
 * websites.
 */
export interface PageHandler {
  has(request: IncomingMessage): boolean;
  answer(
    request: IncomingMessage,
    response: ServerResponse,
    authenticate: () => Promise<Caller | Failure>,
  ): Promise<void>;
  close(): Promise<void>;
}
