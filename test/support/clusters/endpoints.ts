/**
 * Sends a request to each kind of endpoint on a node. The result is either `served` or the reason
 * for the refusal.
 */

import { type IncomingMessage, request } from "node:http";
import { request as requestSecure } from "node:https";
import { connect as connectPlain, type Socket } from "node:net";
import { connect as connectTls } from "node:tls";
import { Metadata } from "@grpc/grpc-js";
import { openChannel } from "../../../src/client/connection/channel.ts";
import {
  ClusterAdmin,
  connect,
  type Database,
  type SecurityOptions,
  type TlsOptions,
} from "../../../src/client/index.ts";
import { openCredentials } from "../../../src/client/options/options.ts";
import { parseAddress } from "../../../src/rpc/addresses.ts";
import { messageOf } from "../../../src/std/error-message.ts";
import { TlsCredentials } from "../../../src/tls/credentials.ts";
import { FRAME_HEADER_BYTES } from "../../../src/wire/framing.ts";
import {
  decodePeerFrame,
  encodePeerFrame,
  PEER_MAGIC,
  PEER_VERSION,
} from "../../../src/wire/peer-codec.ts";
import {
  decodeSnapshotFrame,
  encodeSnapshotFrame,
  SNAPSHOT_MAGIC,
  SNAPSHOT_VERSION,
} from "../../../src/wire/snapshot-codec.ts";
import { same } from "../../../src/wire/status.ts";
import { helloOf } from "../../rpc/loopback.ts";

export const SERVED = "served";
const DEADLINE_MS = 20_000;

/** `caller` holds the credentials to send. */
export type Ask = (address: string, caller?: SecurityOptions) => Promise<string>;

function askClient(request: (db: Database) => Promise<unknown>): Ask {
  return async (address, caller) => {
    const db = connect({ endpoints: [address], deadlineMs: DEADLINE_MS, ...caller });
    try {
      await request(db);
      return SERVED;
    } catch (error) {
      return messageOf(error);
    } finally {
      await db.close();
    }
  };
}

export const askRead = askClient((db) => db.prepare("SELECT 1").get());
export const askWrite = askClient((db) => db.exec("CREATE TABLE IF NOT EXISTS asked (n)"));
export const askTransaction = askClient((db) =>
  db.transaction((tx) => tx.exec("CREATE TABLE IF NOT EXISTS asked (n)")),
);

function askAdmin(request: (admin: ClusterAdmin) => Promise<unknown>): Ask {
  return async (address, caller) => {
    const admin = new ClusterAdmin({ endpoints: [address], deadlineMs: DEADLINE_MS, ...caller });
    try {
      await request(admin);
      return SERVED;
    } catch (error) {
      return messageOf(error);
    } finally {
      admin.close();
    }
  };
}

export const askStatus = askAdmin((admin) => admin.leader());
export const askSetting = askAdmin((admin) => admin.set("foreign_keys", "on"));

export const askUnaryWrite: Ask = (address, caller) =>
  askGrpc("/balsa.v1.Sql/OpenSession", "", address, caller);
/** Requests an export of the whole database. */
export const askExport: Ask = (address, caller) =>
  askGrpc("/balsa.v1.Cluster/Export", "", address, caller);
/** A node without an archive reports that only after it has authorized the caller. */
export const askArchive: Ask = async (address, caller) => {
  const answer = await askGrpc("/balsa.v1.Cluster/Archive", "", address, caller);
  return /the node has no archive/.test(answer) ? SERVED : answer;
};
export const askHealth: Ask = (address, caller) =>
  askGrpc("/grpc.health.v1.Health/Check", "", address, caller);

/** Calls the HTTP/1 health check that load balancers use. */
export const askHttp: Ask = (address, caller) => askPath("/livez", address, caller);
export const askMetrics: Ask = (address, caller) => askPath("/metrics", address, caller);

/** Runs a script over the libSQL protocol. */
export function askLibsql(sql: string): Ask {
  const body = JSON.stringify({ requests: [{ type: "sequence", sql }] });
  return async (address, caller) => {
    const answer = await askPath("/v2/pipeline", address, caller, body);
    return /"type":"ok"/.test(answer) ? SERVED : answer;
  };
}

/**
 * @param body if given, it is sent in a POST request and the response is returned. Otherwise, a GET
 *   request is sent.
 */
function askPath(
  path: string,
  address: string,
  { tls, token }: SecurityOptions = {},
  body?: string,
): Promise<string> {
  const { host, port } = parseAddress(address);
  const headers = {
    ...(token === undefined ? {} : { authorization: `Bearer ${token}` }),
    ...(body === undefined ? {} : { "content-type": "application/json" }),
  };
  const method = body === undefined ? "GET" : "POST";
  const target = { host, port, path, headers, method, agent: false };
  return new Promise((resolve, reject) => {
    const receive = async (response: IncomingMessage) => {
      const text = Buffer.concat(await response.toArray()).toString();
      resolve(response.statusCode === 200 && body === undefined ? SERVED : text);
    };
    const sent =
      tls === undefined
        ? request(target, receive)
        : requestSecure(
            { ...target, ...new TlsCredentials(tls as TlsOptions).contextOptions },
            receive,
          );
    sent.on("error", reject);
    sent.end(body);
  });
}

/** Asks for the list of services. */
export const askReflection: Ask = (address, caller) => {
  const path = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
  return askGrpc(path, "\x3a\x00", address, caller);
};

function askGrpc(
  path: string,
  request: string,
  address: string,
  caller: SecurityOptions = {},
): Promise<string> {
  const client = openChannel(address, openCredentials(caller), {});
  const deadline = Date.now() + DEADLINE_MS;
  const call = client.makeBidiStreamRequest(path, same, same, new Metadata(), { deadline });
  return new Promise<string>((resolve) => {
    call.on("data", () => resolve(SERVED));
    call.on("error", ({ message }: Error) => resolve(message));
    call.end(Buffer.from(request, "latin1"));
  }).finally(() => client.close());
}

/** Sends the hello of node `id` to node 1. */
export async function askPeer(
  address: string,
  { tls }: SecurityOptions = {},
  id = 2,
): Promise<string> {
  const platform = { host: "", engine: "", extensions: [] };
  const hello = { ...helloOf(id), ...platform, version: PEER_VERSION, to: 1, run: "test" };
  const bytes = await firstFrame(address, tls as TlsOptions | undefined, [
    PEER_MAGIC,
    encodePeerFrame("hello", hello),
  ]);
  const frame = decodePeerFrame(bytes);
  if (frame.kind === "refused") return frame.refused.reason;
  return frame.kind === "hello" ? SERVED : `${frame.kind}`;
}

export const askSnapshot: Ask = async (address, { tls } = {}) => {
  const request = {
    version: SNAPSHOT_VERSION,
    clusterId: "",
    from: 2,
    to: 1,
    atLeast: 0,
    begun: "",
  };
  const frame = encodeSnapshotFrame({ kind: "request", request });
  const answer = decodeSnapshotFrame(
    await firstFrame(address, tls as TlsOptions | undefined, [SNAPSHOT_MAGIC, frame]),
  );
  const reason = answer.kind === "refusal" ? answer.refusal.reason : "";
  // A refusal because of the missing cluster id shows that the endpoint has read the request.
  return reason === "" || /belongs to cluster/.test(reason) ? SERVED : reason;
};

async function firstFrame(
  address: string,
  tls: TlsOptions | undefined,
  request: readonly Buffer[],
): Promise<Buffer> {
  const socket = await open(address, tls);
  for (const part of request) socket.write(part);
  let seen = Buffer.alloc(0);
  try {
    for await (const chunk of socket) {
      seen = Buffer.concat([seen, chunk as Buffer]);
      const end = FRAME_HEADER_BYTES + (seen.length < FRAME_HEADER_BYTES ? 0 : seen.readUInt32BE());
      if (seen.length > FRAME_HEADER_BYTES && seen.length >= end)
        return seen.subarray(FRAME_HEADER_BYTES, end);
    }
  } finally {
    socket.destroy();
  }
  throw new Error(`the connection ended after ${seen.length} bytes`);
}

function open(address: string, tls: TlsOptions | undefined): Promise<Socket> {
  const { host, port } = parseAddress(address);
  return new Promise((resolve, reject) => {
    const connected = () => resolve(socket);
    const socket: Socket =
      tls === undefined
        ? connectPlain({ host, port }, connected)
        : connectTls({ host, port, secureContext: new TlsCredentials(tls).context }, connected);
    socket.once("error", reject);
  });
}

/** Returns the certificate that a node presents, in PEM format. */
export async function servedCertificate(address: string, tls: TlsOptions): Promise<string> {
  const { host, port } = parseAddress(address);
  const secureContext = new TlsCredentials(tls).context;
  return new Promise((resolve, reject) => {
    const socket = connectTls({ host, port, secureContext }, () => {
      resolve(`${socket.getPeerX509Certificate()}`);
      socket.destroy();
    });
    socket.once("error", reject);
  });
}
