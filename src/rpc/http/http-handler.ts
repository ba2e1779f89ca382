/** Another protocol on the node's port: answers POST requests to paths of its own. */

import type { Caller } from "../access/access.ts";

export interface HttpRequest {
  readonly path: string;
  /** JSON text. */
  readonly body: string;
  readonly caller: Caller;
}

export interface HttpAnswer {
  readonly status: number;
  /** JSON text. */
  readonly body: string;
  /** Id of another node that must answer instead. This answer is for the case that it cannot be reached. */
  readonly node?: number | undefined;
}

export interface HttpHandler {
  /** Whether it answers requests to this path. */
  has(path: string): boolean;
  answer(request: HttpRequest): Promise<HttpAnswer>;
  /** An answer in its own format to a request that was refused before it got here. */
  refusal(status: number, code: string, message: string): HttpAnswer;
  close(): Promise<void>;
}
