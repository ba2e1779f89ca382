/** Attacks that send HTTP/2 frames over TLS which no real client would send. */

import type { Socket } from "node:net";
import { setTimeout as pause } from "node:timers/promises";
import type { SecurityOptions } from "../../../src/client/index.ts";
import {
  callHeaders,
  END_HEADERS,
  END_STREAM,
  FRAME_BYTES,
  frame,
  header,
  PREFACE,
  settings,
  TYPES,
  uint32,
} from "../../support/data/http2-frames.ts";
import { encodeMessage, messageType } from "../../wire/schema.ts";
import {
  closed,
  inspectAll,
  integer,
  mutate,
  openTls,
  pick,
  randomBytes,
  send,
  type Target,
} from "./connections.ts";

const PATHS = ["/balsa.v1.Sql/Connect", "/balsa.v1.Sql/Query", "/grpc.health.v1.Health/Watch", "/"];

/** Returns a gRPC frame with a query that reads all secrets. */
function query(): Buffer {
  const request = { statement: { sql: "SELECT * FROM secret, json_each('[1,2,3,4,5,6,7,8,9]')" } };
  const message = encodeMessage(messageType("QueryRequest"), request);
  return Buffer.concat([Buffer.from([0]), uint32(message.length), message]);
}

/** A marker that pauses for responses, because none are sent after a malformed frame. */
const PAUSE = "pause";
const PAUSE_MS = 100;

/** @returns the bytes to send after the preface and an empty SETTINGS frame */
type Script = (random: () => number, token: string | undefined) => Iterable<Buffer | typeof PAUSE>;

const SCRIPTS: { readonly [name: string]: Script } = {
  *"huge headers"(random) {
    const big = header("x-big", "x".repeat(integer(random, 2_000_000)));
    const all = Buffer.concat([callHeaders(pick(random, PATHS)), big]);
    for (let at = 0; at < all.length; at += FRAME_BYTES) {
      const part = all.subarray(at, at + FRAME_BYTES);
      const type = at === 0 ? TYPES.headers : TYPES.continuation;
      yield frame(type, part.length < FRAME_BYTES ? END_HEADERS : 0, 1, part);
    }
  },
  *"a flood of CONTINUATION frames"(random) {
    yield frame(TYPES.headers, 0, 1, callHeaders(PATHS[0] ?? ""));
    const part = random() < 0.5 ? Buffer.alloc(0) : header("a", "b");
    const some = Buffer.concat(Array(100).fill(frame(TYPES.continuation, 0, 1, part)));
    for (let left = 500; left > 0; left -= 1) yield some;
  },
  *"a header table that expands"(random) {
    yield frame(
      TYPES.headers,
      END_HEADERS,
      1,
      Buffer.concat([callHeaders(PATHS[1] ?? ""), header("x", "y".repeat(3_900), 0x40)]),
    );
    const block = Buffer.concat([callHeaders(PATHS[1] ?? ""), Buffer.alloc(15_000, 0x80 | 62)]);
    for (let id = 3; id < 3 + 2 * integer(random, 100); id += 2)
      yield frame(TYPES.headers, END_HEADERS, id, block);
  },
  *"thousands of streams"(random, token) {
    const block = callHeaders(pick(random, PATHS), token);
    for (let id = 1; id < 12_000; id += 2) yield frame(TYPES.headers, END_HEADERS, id, block);
  },
  *"rapid resets"(random, token) {
    for (let id = 1; id < 12_000; id += 2) {
      const opened = frame(TYPES.headers, END_HEADERS, id, callHeaders(pick(random, PATHS), token));
      yield Buffer.concat([opened, frame(TYPES.reset, 0, id, uint32(8))]);
    }
  },
  *"a flood of control frames"(random) {
    const one = pick(random, [
      settings([4, integer(random, 0x7fffffff)]),
      frame(TYPES.ping, 0, 0, Buffer.alloc(8)),
      frame(TYPES.priority, 0, 3, Buffer.alloc(5)),
      frame(TYPES.windowUpdate, 0, 0, uint32(1)),
      frame(TYPES.data, 0, 1, Buffer.alloc(0)),
    ]);
    const some = Buffer.concat(Array(100).fill(one));
    for (let left = 500; left > 0; left -= 1) yield some;
  },
  *"windows that never open"(random, token) {
    yield settings([4, integer(random, 3)], [5, FRAME_BYTES]);
    for (let id = 1; id < 200; id += 2) {
      yield frame(TYPES.headers, END_HEADERS, id, callHeaders("/balsa.v1.Sql/Query", token));
      yield frame(TYPES.data, END_STREAM, id, query());
    }
  },
  *"windows that overflow"(random, token) {
    yield frame(TYPES.headers, END_HEADERS, 1, callHeaders(PATHS[0] ?? "", token));
    const stream = integer(random, 2);
    const increment = pick(random, [0, 1, 0x7fffffff]);
    for (let left = 3; left > 0; left -= 1) {
      yield frame(TYPES.windowUpdate, 0, stream, uint32(increment));
    }
    yield settings([4, 0xffffffff]);
  },
  *"settings that make no sense"(random) {
    for (let left = 20; left > 0; left -= 1) {
      yield settings([integer(random, 12), pick(random, [0, 1, 0x7fffffff, 0xffffffff])]);
    }
  },
  *"random frames"(random, token) {
    yield frame(TYPES.headers, END_HEADERS, 1, callHeaders(pick(random, PATHS), token));
    for (let left = integer(random, 200); left > 0; left -= 1) {
      const payload = randomBytes(random, pick(random, [0, 4, 5, 8, 50]));
      yield frame(integer(random, 12), integer(random, 256), integer(random, 9), payload);
      if (random() < 0.1) yield PAUSE;
    }
  },
  *"mutated calls"(random, token) {
    for (let id = 1; id < 40; id += 2) {
      const path = id === 1 ? "/balsa.v1.Sql/Query" : pick(random, PATHS);
      const opened = frame(TYPES.headers, END_HEADERS, id, callHeaders(path, token));
      const call = Buffer.concat([opened, frame(TYPES.data, END_STREAM, id, query())]);
      yield id < 10 ? call : mutate(random, call);
      if (random() < 0.3) yield PAUSE;
    }
  },
  *"messages without an end"(random, token) {
    yield frame(TYPES.headers, END_HEADERS, 1, callHeaders(PATHS[integer(random, 2)] ?? "", token));
    yield frame(TYPES.data, 0, 1, Buffer.concat([Buffer.from([0]), uint32(0xffffffff)]));
    for (let left = 100; left > 0; left -= 1) {
      yield frame(TYPES.data, 0, 1, randomBytes(random, 600));
    }
  },
};

async function play(target: Target, script: Script): Promise<void> {
  const { random } = target;
  const isReader = random() < 0.3;
  const caller: SecurityOptions = isReader ? target.reader : pick(random, target.strangers);
  const socket = await openTls(target, caller, ["h2"]);
  // A reader that does not consume its responses makes the node queue them.
  if (!isReader || random() < 0.7) inspectAll(socket, target, isReader);
  await send(socket, Buffer.concat([PREFACE, settings()]));
  await sendAll(socket, script(random, caller.token));
  if (random() < 0.3) socket.destroy();
  await closed(socket, integer(random, 2_000));
}

/** Sends several frames at a time, and stops when the node accepts no more. */
async function sendAll(socket: Socket, frames: ReturnType<Script>): Promise<void> {
  let pending: Buffer[] = [];
  const timer = setTimeout(() => socket.destroy(), 5_000);
  for (const one of frames) {
    if (one !== PAUSE) pending.push(one);
    if (pending.length < 50 && one !== PAUSE) continue;
    if (socket.destroyed) break;
    await send(socket, Buffer.concat(pending));
    pending = [];
    if (one === PAUSE) await pause(PAUSE_MS);
  }
  await send(socket, Buffer.concat(pending));
  clearTimeout(timer);
}

export const HTTP2_ATTACKS = Object.fromEntries(
  Object.entries(SCRIPTS).map(([name, script]) => {
    return [`HTTP/2: ${name}`, (target: Target) => play(target, script)];
  }),
);
