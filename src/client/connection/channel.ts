/** Opens gRPC channels to nodes, with or without TLS. */

import { isIP } from "node:net";
import { checkServerIdentity } from "node:tls";
import {
  type ChannelOptions,
  type Client,
  Metadata,
  type ServiceError,
  status,
} from "@grpc/grpc-js";
import { explainSlowLookup, hostOf } from "../../std/host-lookup.ts";
import { clearTimeout, setTimeout } from "../../std/timers.ts";
import type { ChannelTls } from "../../tls/credentials.ts";
import { metadataFor, same } from "../../wire/status.ts";
import { manageSockets, type TrafficListener } from "./channel-sockets.ts";
import { grpcClasses } from "./grpc-with-real-timers.ts";
import { HOST_SCHEME, HostResolver } from "./host-resolver.ts";

const COMMON_OPTIONS = {
  // Channels that share connections do not report why an earlier one failed.
  "grpc.use_local_subchannel_pool": 1,
  // As other database drivers do, ignore http_proxy, https_proxy and grpc_proxy.
  "grpc.enable_http_proxy": 0,
  "grpc.enable_channelz": 0,
};

/**
 * Options for channels that carry SQL streams. The client does its own retries, and the nodes limit
 * the message size.
 */
export const STREAM_OPTIONS = {
  "grpc.enable_retries": 0,
  "grpc.service_config_disable_resolution": 1,
  "grpc.max_receive_message_length": -1,
  "grpc.max_send_message_length": -1,
};

/** Keepalive options that let a node detect a dead connection to a peer. */
export const KEEPALIVE_OPTIONS = {
  "grpc.keepalive_time_ms": 5_000,
  "grpc.keepalive_timeout_ms": 5_000,
};

/**
 * @param address HOST:PORT
 * @param tls null for an unencrypted channel. The files are reloaded for each channel to pick up
 *   renewed certificates.
 */
export function openChannel(
  address: string,
  tls: ChannelTls | null,
  options: ChannelOptions = {},
  moved: TrafficListener = () => {},
): Client {
  const { Client, ChannelCredentials, CallCredentials, experimental } = grpcClasses();
  experimental.registerResolver(HOST_SCHEME, HostResolver);
  const target = `${HOST_SCHEME}:${address}`;
  const own = { ...COMMON_OPTIONS, ...options };
  if (tls === null)
    return manageSockets(new Client(target, ChannelCredentials.createInsecure(), own), moved);
  try {
    tls.reload();
  } catch {
    // The files may not match while they are being replaced, so keep using the previous ones.
  }
  const host = hostOf(address);
  const secure = ChannelCredentials.createFromSecureContext(tls.context, {
    checkServerIdentity: (_name, certificate) => checkServerIdentity(host, certificate),
  });
  const credentials =
    tls.token === null
      ? secure
      : secure.compose(CallCredentials.createFromMetadataGenerator(bearer(tls.token)));
  // TLS does not allow an IP address as the server name, and Node warns if one is used.
  const name = isIP(host) === 0 ? {} : { "grpc.ssl_target_name_override": "localhost" };
  return manageSockets(new Client(target, credentials, { ...own, ...name }), moved);
}

function bearer(token: string) {
  const metadata = new Metadata();
  metadata.set("authorization", `Bearer ${token}`);
  return (_call: unknown, done: (error: null, result: Metadata) => void) => done(null, metadata);
}

/**
 * Calls a unary method and invokes the callback once. It avoids gRPC's deadline, which depends on
 * the global timers and `Date`.
 */
export function callUnary<T>(
  client: Client,
  call: {
    readonly path: string;
    readonly request: Buffer;
    readonly timeoutMs: number;
    readonly node?: number | string | undefined;
    readonly cluster?: string | undefined;
  },
  decode: (bytes: Buffer) => T,
  answer: (error: ServiceError | null, response?: T) => void,
): { cancel(): void } {
  const { path, request, timeoutMs, node, cluster } = call;
  let isOverdue = false;
  const timer = setTimeout(() => {
    isOverdue = true;
    pending.cancel();
    const address = client
      .getChannel()
      .getTarget()
      .slice(HOST_SCHEME.length + 1);
    const details = `${explainSlowLookup(address) ?? "no response"} within ${Math.ceil(timeoutMs)} ms`;
    const facts = { code: status.DEADLINE_EXCEEDED, details, metadata: new Metadata() };
    answer(Object.assign(new Error(details), facts));
  }, timeoutMs);
  const pending = client.makeUnaryRequest(
    path,
    same,
    decode,
    request,
    metadataFor(node, cluster),
    (error, response) => {
      clearTimeout(timer);
      if (!isOverdue) answer(error, response);
    },
  );
  return pending;
}
