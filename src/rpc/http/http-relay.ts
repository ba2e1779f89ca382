/**
 * Relays an HTTP request, with the caller's credentials, to the node that owns its stream. See
 * `../relay.ts` for gRPC.
 */

import { Agent, type IncomingMessage, request } from "node:http";
import https from "node:https";
import { text } from "node:stream/consumers";
import type { NodeService } from "../../ports/node-service.ts";
import { messageOf } from "../../std/error-message.ts";
import { lookup } from "../../std/host-lookup.ts";
import { RELAYED_FOR_KEY } from "../../wire/status.ts";
import { parseAddress } from "../addresses.ts";
import type { NodeTls } from "../node-tls.ts";
import type { HttpAnswer, HttpHandler, HttpRequest } from "./http-handler.ts";

/** Timeout for the other node's response. No transaction lasts longer than this. */
const ANSWER_MS_MAX = 60_000;
/** This node closes idle connections before the other node would. */
const AGENT_OPTIONS = { keepAlive: true, timeout: 5_000 };

export interface HttpRelayParts {
  readonly handler: HttpHandler;
  readonly node: Pick<NodeService, "status">;
  readonly tls: NodeTls | null;
}

export class HttpRelay {
  readonly #parts: HttpRelayParts;
  readonly #plain = new Agent(AGENT_OPTIONS);
  readonly #secure = new https.Agent(AGENT_OPTIONS);

  constructor(parts: HttpRelayParts) {
    this.#parts = parts;
  }

  /**
   * Resolves with the other node's response, or with null if the request never reached that node.
   * Never rejects.
   */
  async answer(id: number, { path, body, caller }: HttpRequest): Promise<HttpAnswer | null> {
    const { handler, node, tls } = this.#parts;
    const { connected, address } = node.status().members.find((one) => one.id === id) ?? {};
    if (!connected || address === undefined) return null;
    const credentials = tls?.credentialsFor(address) ?? null;
    const headers = { [RELAYED_FOR_KEY]: caller.clientAddress ?? "" };
    const secure = credentials !== null && {
      protocol: "https:",
      agent: this.#secure,
      secureContext: credentials.context,
      headers: {
        ...headers,
        ...(caller.delegation === null ? {} : { authorization: `Bearer ${caller.delegation}` }),
      },
    };
    const signal = AbortSignal.timeout(ANSWER_MS_MAX);
    try {
      const response = await new Promise<IncomingMessage>((resolve, reject) => {
        const target = { ...parseAddress(address), lookup, method: "POST", path };
        const options = { ...target, headers, signal, agent: this.#plain, ...secure };
        request(options, resolve).on("error", reject).end(body);
      });
      return { status: response.statusCode ?? 500, body: await text(response) };
    } catch (error) {
      const { syscall } = error as NodeJS.ErrnoException;
      if (syscall === "connect" || syscall === "getaddrinfo") return null;
      const message = `node ${id}, which owns the stream, did not respond: ${messageOf(error)}; a write may have taken effect`;
      return handler.refusal(503, "UNAVAILABLE", message);
    }
  }

  close(): void {
    this.#plain.destroy();
    this.#secure.destroy();
  }
}
