/** Opens gRPC channels to nodes, with or without TLS. */

import { isIP } from "node:net";
import { checkServerIdentity } from "node:tls";
import {
  CallCredentials,
  ChannelCredentials,
  type ChannelOptions,
  Client,
  Metadata,
} from "@grpc/grpc-js";
import type { ChannelTls } from "../../tls/credentials.ts";

const COMMON_OPTIONS = {
  // Channels that share connections do not report why an earlier one failed.
  "grpc.use_local_subchannel_pool": 1,
  // As other database drivers do, ignore http_proxy, https_proxy and grpc_proxy.
  "grpc.enable_http_proxy": 0,
};

/**
 * @param address HOST:PORT
 * @param tls null: without TLS. Its files are read again for each channel, so that renewed certificates are used.
 */
export function openChannel(
  address: string,
  tls: ChannelTls | null,
  options: ChannelOptions,
): Client {
  const own = { ...COMMON_OPTIONS, ...options };
  if (tls === null) return new Client(address, ChannelCredentials.createInsecure(), own);
  try {
    tls.reload();
  } catch {
    // While files are replaced they may not fit together: the former ones stay in use.
  }
  const host = address.slice(0, address.lastIndexOf(":")).replace(/^\[|\]$/g, "");
  const secure = ChannelCredentials.createFromSecureContext(tls.context, {
    checkServerIdentity: (_name, certificate) => checkServerIdentity(host, certificate),
  });
  const credentials = tls.token === null ? secure : secure.compose(bearer(tls.token));
  // TLS has no field for an address as the server's name, and Node warns of one.
  const name = isIP(host) === 0 ? {} : { "grpc.ssl_target_name_override": "localhost" };
  return new Client(address, credentials, { ...own, ...name });
}

function bearer(token: string): CallCredentials {
  const metadata = new Metadata();
  metadata.set("authorization", `Bearer ${token}`);
  return CallCredentials.createFromMetadataGenerator((_call, done) => done(null, metadata));
}
