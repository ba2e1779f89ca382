/**
 * A gRPC name resolver that uses `resolveHost`, because gRPC's own starts a new lookup for every
 * channel.
 */

import { type experimental, Metadata, status } from "@grpc/grpc-js";
import { messageOf } from "../../std/error-message.ts";
import { hostOf, resolveHost } from "../../std/host-lookup.ts";

/** The scheme of the targets that this resolver handles, as in `balsa:HOST:PORT`. */
export const HOST_SCHEME = "balsa";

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
  try {
    const found = await resolveHost(name);
    return {
      ok: true,
      value: found.map(({ address }) => ({ addresses: [{ host: address, port }] })),
    };
  } catch (error) {
    const details = `DNS cannot resolve ${name} (${messageOf(error)})`;
    return { ok: false, error: { code: status.UNAVAILABLE, details, metadata: new Metadata() } };
  }
}
