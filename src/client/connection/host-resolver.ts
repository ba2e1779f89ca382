/**
 * A gRPC name resolver that uses `resolveHost`, because gRPC's own starts a new lookup for every
 * channel.
 */

import { type experimental, Metadata, status } from "@grpc/grpc-js";
import { messageOf } from "../../std/error-message.ts";
import { hostOf, resolveHost } from "../../std/host-lookup.ts";

/** The scheme of the targets that this resolver handles, as in `balsa:HOST:PORT`. */
export const HOST_SCHEME = "balsa";

/** Returns the local port that leads to a HOST:PORT, or null if it is reached directly. */
type Tunnel = (address: string) => Promise<number> | null;

let tunnel: Tunnel = () => null;

/** Redirects all later connections of this process. TLS still checks the original host. */
export function setTunnel(given: Tunnel): void {
  tunnel = given;
}

/**
 * Resolves once per channel. That is enough, because a channel that fails to connect is replaced.
 */
export class HostResolver implements experimental.Resolver {
  readonly #address: string;
  readonly #listener: experimental.ResolverListener;
  #lookup: Promise<unknown> | null = null;

  constructor({ path }: experimental.GrpcUri, listener: experimental.ResolverListener) {
    this.#address = path;
    this.#listener = listener;
  }

  static getDefaultAuthority({ path }: experimental.GrpcUri): string {
    return path;
  }

  updateResolution(): void {
    if (this.#lookup !== null) return;
    const lookup = endpointsOf(this.#address).then((result) => {
      if (this.#lookup === lookup) this.#listener(result, {}, null, "");
    });
    this.#lookup = lookup;
  }

  /**
   * Called when the channel closes or becomes idle. An idle channel resolves again when it is next
   * used.
   */
  destroy(): void {
    this.#lookup = null;
  }
}

async function endpointsOf(
  target: string,
): Promise<experimental.StatusOr<experimental.Endpoint[]>> {
  const name = hostOf(target);
  const port = Number(target.slice(target.lastIndexOf(":") + 1));
  const local = tunnel(target);
  try {
    if (local !== null)
      return { ok: true, value: [{ addresses: [{ host: "127.0.0.1", port: await local }] }] };
    const found = await resolveHost(name);
    return {
      ok: true,
      value: found.map(({ address }) => ({ addresses: [{ host: address, port }] })),
    };
  } catch (error) {
    const reason = messageOf(error);
    const details = local === null ? `DNS cannot resolve ${name} (${reason})` : reason;
    return { ok: false, error: { code: status.UNAVAILABLE, details, metadata: new Metadata() } };
  }
}
