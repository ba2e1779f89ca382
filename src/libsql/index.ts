/** The "balsa/libsql" entry point: a `fetch` that connects libSQL clients to a whole cluster. */

import { exposeAwaits, resumeAsCallback } from "../client/adapter/callback-context.ts";
import { type ConnectTarget, toConnectOptions } from "../client/options/url.ts";
import { BalsaError } from "../model/errors.ts";
import { NAMESPACE_HEADERS, NAMESPACE_REFUSAL, tenantOf } from "../model/host-tenant.ts";
import { ANONYMOUS } from "../model/users.ts";
import { withResolvers } from "../std/with-resolvers.ts";
import { LibsqlService } from "./libsql-service.ts";
import { encodeError } from "./protocol.ts";

/** A function to pass as the `fetch` option of libSQL's `createClient`. */
export interface ClusterFetch {
  (input: string | URL | Request, init?: RequestInit): Promise<Response>;
  /** Closes all connections. Call it after closing the libSQL client. */
  close(): Promise<void>;
}

/**
 * Returns a `fetch` that executes libSQL requests in this process through Balsa's own client.
 * Requests can therefore use any node, and each write takes effect exactly once even if the leader
 * fails. The path `/db/NAME/` selects a database, which by default is that of `cluster`. Use the
 * host `balsa`: one that seems to name another database, such as `shop.example.com`, is refused.
 *
 * @param cluster a URL or options, as for `connect`
 * @throws BalsaError INVALID_ARGUMENT for an invalid URL, or an invalid or misspelled option
 * @example
 * import { createClient } from "@libsql/client";
 *
 * const fetch = clusterFetch("balsa://db-1:4001,db-2:4001");
 * const client = createClient({ url: "http://balsa", fetch });
 * const { rows } = await client.execute("SELECT * FROM city");
 * client.close();
 * await fetch.close();
 */
export function clusterFetch(cluster: ConnectTarget): ClusterFetch {
  const service = new LibsqlService(toConnectOptions(cluster));
  const closed = withResolvers<void>();
  // A transaction's first statement is awaited before its request arrives here.
  exposeAwaits(closed.promise);
  // Authorization is left to the nodes, which check the credentials in `cluster`.
  const caller = { user: ANONYMOUS, role: "admin", delegation: null } as const;
  const answer = async (input: string | URL | Request, init?: RequestInit): Promise<Response> => {
    const request = new Request(input, init);
    if (NAMESPACE_HEADERS.some((name) => request.headers.has(name)))
      return jsonResponse(400, encodeError(new BalsaError("INVALID_ARGUMENT", NAMESPACE_REFUSAL)));
    const { host, pathname: path } = new URL(request.url);
    const tenant = tenantOf(host, () => ["balsa", ...service.endpoints]);
    const body = await request.text();
    const { status, text, guard } = await service.answer({ path, body, caller, tenant });
    // The code that awaits a statement belongs to its transaction. If it issues another after
    // `commit()`, the client rejects that, and the unhandled error prevents the commit.
    if (guard !== undefined) await resumeAsCallback(Promise.resolve(), () => guard);
    return jsonResponse(status, text);
  };
  return Object.assign(answer, { close: () => service.close().finally(closed.resolve) });
}

function jsonResponse(status: number, text: string): Response {
  return new Response(text, { status, headers: { "content-type": "application/json" } });
}
