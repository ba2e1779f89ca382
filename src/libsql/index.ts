/** The package's entry "balsa/libsql": a `fetch` that connects clients of libSQL to a whole cluster. */

import { type ConnectTarget, toConnectOptions } from "../client/url.ts";
import { LibsqlService } from "./libsql-service.ts";

/** The option `fetch` of `createClient`. */
export interface ClusterFetch {
  (input: string | URL | Request, init?: RequestInit): Promise<Response>;
  /** Closes all connections. Call it after the client's own `close`. */
  close(): Promise<void>;
}

/**
 * Returns a `fetch` that executes the requests of libSQL clients through Balsa's own client, in this process. So they use all
 * nodes, and a write takes effect once, even if the leader fails. The URL of a request is ignored.
 *
 * @param cluster a URL or options, as for `connect`
 * @throws BalsaError INVALID_ARGUMENT for a bad URL, or naming a bad or misspelt option
 */
export function clusterFetch(cluster: ConnectTarget): ClusterFetch {
  const service = new LibsqlService(toConnectOptions(cluster));
  // The nodes check the credentials of `cluster`.
  const caller = { user: "", role: "admin", delegation: null } as const;
  const answer = async (input: string | URL | Request, init?: RequestInit): Promise<Response> => {
    const request = new Request(input, init);
    const path = new URL(request.url).pathname;
    const body = await request.text();
    const { status, text } = await service.answer({ path, body, caller });
    return new Response(text, { status, headers: { "content-type": "application/json" } });
  };
  return Object.assign(answer, { close: () => service.close() });
}
