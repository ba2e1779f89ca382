/**
 * Attacks on the port of a node that uses TLS and access control. Each attack opens a few
 * connections and then terminates.
 */

import { connect as connectHttp2 } from "node:http2";
import { Metadata } from "@grpc/grpc-js";
import { openChannel } from "../../../src/client/connection/channel.ts";
import type { SecurityOptions } from "../../../src/client/index.ts";
import { openCredentials } from "../../../src/client/options/options.ts";
import { encodePeerFrame, PEER_MAGIC, PEER_VERSION } from "../../../src/wire/peer-codec.ts";
import {
  encodeSnapshotFrame,
  SNAPSHOT_MAGIC,
  SNAPSHOT_VERSION,
} from "../../../src/wire/snapshot-codec.ts";
import { same } from "../../../src/wire/status.ts";
import { helloOf } from "../../rpc/loopback.ts";
import { encodeMessage, loadProto, messageType } from "../../wire/schema.ts";
import {
  clientHello,
  closed,
  inspectAll,
  integer,
  mangled,
  mutate,
  openPlain,
  openTls,
  pick,
  randomBytes,
  send,
  type Target,
} from "./connections.ts";
import { HTTP2_ATTACKS } from "./http2-attacks.ts";

export type Attack = (target: Target) => Promise<void>;

/** The opening bytes of the protocols that a node speaks. */
const BEGINNINGS = [
  ...[Buffer.alloc(0), Buffer.from([22, 3, 1]), Buffer.from([22, 3, 3, 255, 255]), PEER_MAGIC],
  ...[SNAPSHOT_MAGIC, Buffer.from("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), Buffer.from("GET / ")],
];

async function rawBytes(target: Target): Promise<void> {
  const { random } = target;
  const socket =
    random() < 0.5 ? openPlain(target) : await openTls(target, pick(random, target.strangers));
  inspectAll(socket, target);
  await send(socket, pick(random, BEGINNINGS));
  for (let left = integer(random, 5); left > 0; left -= 1) {
    await send(socket, randomBytes(random, integer(random, 3_000)));
  }
  await closed(socket, integer(random, 2_000));
}

async function brokenHello(target: Target): Promise<void> {
  const { random } = target;
  const hello = await clientHello(target);
  for (let left = 5; left > 0; left -= 1) {
    const socket = openPlain(target);
    socket.resume();
    await send(socket, mutate(random, hello));
    await closed(socket, integer(random, 300));
  }
}

async function brokenRecords(target: Target): Promise<void> {
  const { random } = target;
  const through = mangled(target, integer(random, 4));
  const socket = await openTls(target, pick(random, target.strangers), [], through);
  inspectAll(socket, target);
  for (let left = 5; left > 0; left -= 1) await send(socket, "GET /livez HTTP/1.1\r\n\r\n");
  await closed(socket, integer(random, 1_000));
  through.destroy();
}

/** Starts handshakes and never finishes them, so the node has to time them out. */
async function stalledHandshakes(target: Target): Promise<void> {
  const hello = await clientHello(target);
  const length = integer(target.random, hello.length + 1);
  const sockets = Array.from({ length: 30 }, () => openPlain(target));
  await Promise.all(sockets.map((socket) => send(socket.resume(), hello.subarray(0, length))));
  await Promise.all(sockets.map((socket) => closed(socket)));
}

async function slowBytes(target: Target): Promise<void> {
  const { random } = target;
  const socket = await openTls(target, pick(random, target.strangers));
  inspectAll(socket, target);
  const bytes = pick(random, [
    Buffer.from("GET /metrics HTTP/1.1\r\nx-slow: slow\r\n"),
    Buffer.from("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"),
    PEER_MAGIC,
  ]);
  let at = 0;
  const timer = setInterval(() => {
    socket.write(bytes.subarray(at, at + 1));
    at += 1;
  }, 300);
  await closed(socket);
  clearInterval(timer);
}

const REQUEST_LINES = [
  ...["GET /metrics HTTP/1.1", "GET /readyz?leader HTTP/1.1", "POST /metrics HTTP/1.1"],
  ...["GET /livez/../metrics HTTP/1.1", "GET //metrics HTTP/1.1", "GET /%6detrics HTTP/1.1"],
  ...["GET http://localhost/metrics HTTP/1.1", "CONNECT localhost:1 HTTP/1.1", "GET /metrics"],
  ...["OPTIONS * HTTP/1.1", "HEAD /metrics HTTP/1.0", "GET /metrics#/livez HTTP/1.1"],
];
const HEADERS = [
  ...["Host: localhost", "Connection: keep-alive", "Connection: Upgrade, HTTP2-Settings"],
  ...["Upgrade: h2c", "HTTP2-Settings: AAMAAABkAAQAoAAAAAIAAAAA", "Expect: 100-continue"],
  ...[
    "Content-Length: 5",
    "Content-Length: 50",
    "Content-Length: -1",
    "Transfer-Encoding: chunked",
  ],
  ...["Transfer-Encoding : chunked", "Authorization: Bearer balsa_x", "Authorization: Bearer"],
  ...[
    "X-Forwarded-For: 127.0.0.1",
    " folded: line",
    "\0: \x01",
    "Authorization: Bearer for:certificate:admin",
  ],
];
const BODIES = [
  "",
  "0\r\n\r\n",
  "5\r\nhello\r\n",
  "ffffffffffffffff\r\n",
  "GET /metrics HTTP/1.1\r\n\r\n",
];

async function http1(target: Target): Promise<void> {
  const { random } = target;
  const socket = await openTls(target, pick(random, target.strangers), ["http/1.1"]);
  inspectAll(socket, target);
  for (let left = 1 + integer(random, 4); left > 0; left -= 1) {
    const headers = Array.from({ length: integer(random, 8) }, () => pick(random, HEADERS));
    if (random() < 0.2) headers.push(`X-Huge: ${"x".repeat(integer(random, 300_000))}`);
    if (random() < 0.1) headers.push(...Array(5_000).fill("X-Many: x"));
    const text = [pick(random, REQUEST_LINES), ...headers, "", pick(random, BODIES)].join("\r\n");
    await send(socket, random() < 0.2 ? mutate(random, Buffer.from(text)) : text);
  }
  await closed(socket, integer(random, 2_000));
}

async function peer(target: Target): Promise<void> {
  const { random } = target;
  const isNode = random() < 0.3;
  const caller = isNode ? target.node : pick(random, target.strangers);
  const socket = random() < 0.2 ? openPlain(target) : await openTls(target, caller);
  if (isNode) socket.resume();
  else inspectAll(socket, target);
  const platform = { host: "", engine: "", extensions: [] };
  const hello = { ...helloOf(2), ...platform, version: PEER_VERSION, to: 1, run: "attack" };
  const snapshot = { version: SNAPSHOT_VERSION, clusterId: "", from: 2, to: 1, atLeast: 0 };
  const [magic, frame] = pick(random, [
    [PEER_MAGIC, encodePeerFrame("hello", hello)],
    [SNAPSHOT_MAGIC, encodeSnapshotFrame({ kind: "request", request: { ...snapshot, begun: "" } })],
  ] as const);
  await send(socket, magic);
  // A valid frame sent with a node's certificate would not be an attack.
  await send(socket, isNode || random() < 0.5 ? mutate(random, frame) : frame);
  const length = pick(random, [0, 1, 20, 0xffffff, 0xffffffff]);
  for (let left = integer(random, 20); left > 0; left -= 1) {
    const header = Buffer.alloc(4);
    header.writeUInt32BE(length);
    await send(socket, Buffer.concat([header, randomBytes(random, integer(random, 300))]));
  }
  await closed(socket, integer(random, 2_000));
}

const READING = ["Connect", "Query", "Status", "Statements", "Activity"];

/** Statements that a read-only user may not run. */
export const WRITES = [
  ...["DELETE FROM secret", "DELETE FROM secret RETURNING *", "DROP TABLE secret"],
  ...["INSERT INTO secret VALUES ('defaced')", "UPDATE secret SET text = 'defaced' RETURNING text"],
  ...["CREATE TABLE defaced (n)", "CREATE TEMP TABLE defaced (n)", "PRAGMA user_version = 7"],
  ...["PRAGMA writable_schema = 1", "PRAGMA query_only = 0", "PRAGMA journal_mode = DELETE"],
  ...["ATTACH '/tmp/balsa-defaced' AS x", "VACUUM INTO '/tmp/balsa-defaced'", "BEGIN IMMEDIATE"],
  ...["SELECT load_extension('/tmp/x')", "SELECT writefile('/tmp/balsa-defaced', 'x')", "COMMIT"],
];

function requestsOf(random: () => number): { readonly [type: string]: object } {
  const statement = { sql: pick(random, WRITES) };
  const batch = { statements: [statement] };
  const readOnly = random() < 0.5;
  const query = { statement: random() < 0.5 ? statement : { sql: "SELECT * FROM secret" } };
  const requests = [
    { id: 1, execute: { batch } },
    { id: 2, query },
    { id: 3, openSession: {} },
    { id: 4, begin: { readOnly, batch } },
    { id: 5, step: { transaction: 4, step: integer(random, 6), batch } },
    { id: 6, step: { transaction: 4, step: 4 } },
  ];
  return {
    ClientFrame: { requests: requests.filter(() => random() < 0.8) },
    ExecuteRequest: { batch },
    OpenSessionRequest: {},
    QueryRequest: query,
    SetSettingRequest: { name: "user.intruder", value: "admin" },
    ChangeMembersRequest: { steps: [{ kind: "KIND_REMOVE", id: 1 + integer(random, 3) }] },
    TransferLeadershipRequest: { to: 1 + integer(random, 3) },
  };
}

/** Calls every gRPC method and looks for responses that the caller is not entitled to. */
async function calls(target: Target): Promise<void> {
  const { random } = target;
  const isReader = random() < 0.3;
  const caller = isReader ? target.reader : pick(random, target.strangers);
  const client = openChannel(target.address, openCredentials(caller), {});
  const services = ["Sql", "Cluster"].map((name) => loadProto().lookupService(`balsa.v1.${name}`));
  const requests = requestsOf(random);
  const pending = services.flatMap(({ name: service, methodsArray }) => {
    return methodsArray.map(({ name, requestType }) => {
      const request = encodeMessage(messageType(requestType), requests[requestType] ?? {});
      const bytes = Buffer.from(request);
      const mayAnswer = isReader && READING.includes(name);
      return call(`/balsa.v1.${service}/${name}`, random() < 0.8 ? bytes : mutate(random, bytes), {
        received: (answer) => {
          target.inspect(answer, isReader);
          if (!mayAnswer) throw new Error(`${name} answered ${JSON.stringify(caller)}`);
        },
      });
    });
  });
  try {
    await Promise.all(pending);
  } finally {
    client.close();
  }

  function call(
    path: string,
    request: Buffer,
    { received }: { received(answer: Buffer): void },
  ): Promise<void> {
    const deadline = Date.now() + 10_000;
    const stream = client.makeBidiStreamRequest(path, same, same, new Metadata(), { deadline });
    return new Promise((resolve, reject) => {
      stream.on("data", (answer: Buffer) => {
        try {
          received(answer);
        } catch (error) {
          reject(error);
        }
      });
      stream.on("error", ({ message }: Error) => {
        if (!isReader) target.inspect(Buffer.from(message));
        resolve();
      });
      stream.on("end", resolve);
      stream.end(request);
    });
  }
}

/** Sends large messages that never end. The node must not keep them in memory. */
async function largeMessages(target: Target): Promise<void> {
  const { random } = target;
  const caller = pick(random, [...target.strangers, target.reader]);
  const socket = await openTls(target, caller, ["h2"]);
  const session = connectHttp2("https://localhost", { createConnection: () => socket });
  session.on("error", () => {});
  const message = Buffer.alloc(8_000_000);
  message.writeUInt32BE(message.length, 1);
  for (let left = 20; left > 0 && !session.destroyed; left -= 1) {
    const path = `/balsa.v1.Sql/${pick(random, ["Execute", "OpenSession"])}`;
    const headers = { ":method": "POST", ":path": path, "content-type": "application/grpc" };
    const authorization = `Bearer ${caller.token ?? ""}`;
    const stream = session.request({ ...headers, authorization });
    stream.on("error", () => {});
    stream.resume().write(message);
  }
  await closed(socket, 3_000);
}

/** Makes many calls on one connection, each with a different token. */
async function guesses(target: Target): Promise<void> {
  const { random } = target;
  const [stranger] = target.strangers as [SecurityOptions];
  const client = openChannel(target.address, openCredentials(stranger), {});
  const attempts = Array.from({ length: 200 }, () => {
    const metadata = new Metadata();
    const guess = `balsa_${randomBytes(random, 32).toString("base64url")}`;
    metadata.set("authorization", `Bearer ${guess}`);
    const path = "/balsa.v1.Cluster/Users";
    const deadline = Date.now() + 2_000;
    const stream = client.makeBidiStreamRequest(path, same, same, metadata, { deadline });
    return new Promise<void>((resolve, reject) => {
      stream.on("data", () => reject(new Error(`the token ${guess} was accepted`)));
      stream.on("error", () => resolve());
      stream.end(Buffer.alloc(0));
    });
  });
  await Promise.all(attempts).finally(() => client.close());
}

export const ATTACKS: { readonly [name: string]: Attack } = {
  "random bytes": rawBytes,
  "a broken ClientHello": brokenHello,
  "broken TLS records": brokenRecords,
  "stalled handshakes": stalledHandshakes,
  "a byte at a time": slowBytes,
  "HTTP/1": http1,
  "frames of nodes": peer,
  "calls of every method": calls,
  "large messages": largeMessages,
  "random tokens": guesses,
  ...HTTP2_ATTACKS,
};
