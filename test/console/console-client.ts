/** Calls the console's API as its page does. */

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { Agent, type Dispatcher, request } from "undici";
import type { ConsoleCalls } from "../../src/console/protocol.ts";

export class ConsoleClient {
  readonly url: string;
  readonly #token: string | null;
  readonly #dispatcher: Agent;

  constructor(url: string, token: string | null = null, ca?: Buffer) {
    this.url = url;
    this.#token = token;
    this.#dispatcher = new Agent({ connect: ca === undefined ? {} : { ca } });
  }

  /**
   * Returns a client for a node's console. With `access`, it uses TLS and trusts the CA of the
   * cluster in `dir`.
   */
  static of(
    endpoint: string,
    access?: { readonly token: string | null; readonly dir: string },
  ): ConsoleClient {
    if (access === undefined) return new ConsoleClient(`http://${endpoint}/console/`);
    const ca = readFileSync(join(access.dir, "certs", "ca.pem"));
    return new ConsoleClient(`https://${endpoint}/console/`, access.token, ca);
  }

  /** Rejects with the response's error and its `status`. */
  async call<Name extends keyof ConsoleCalls>(
    name: Name,
    fields: ConsoleCalls[Name]["request"],
  ): Promise<ConsoleCalls[Name]["response"]> {
    const { statusCode: status, body } = await this.post(name, fields);
    const answer = (await body.json()) as ConsoleCalls[Name]["response"] & { error: object };
    if (status !== 200) throw Object.assign(new Error(), answer.error, { status });
    return answer;
  }

  post(
    name: string,
    fields: object,
    more: { headers?: Record<string, string>; signal?: AbortSignal } = {},
  ): Promise<Dispatcher.ResponseData> {
    const authorization = this.#token === null ? {} : { authorization: `Bearer ${this.#token}` };
    return request(`${this.url}api/${name}`, {
      method: "POST",
      body: JSON.stringify(fields),
      headers: { "content-type": "application/json", ...authorization, ...more.headers },
      signal: more.signal ?? null,
      dispatcher: this.#dispatcher,
    });
  }
}
