/**
 * Tests peer transports over loopback, including delivery, disconnects, refused peers and dropped
 * messages.
 */

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import type { Socket } from "node:net";
import { join } from "node:path";
import { afterEach, describe, expect, test, vi } from "vitest";
import type { PeerHello } from "../../src/ports/transport.ts";
import { formatAddress } from "../../src/rpc/addresses.ts";
import { FrameConnection } from "../../src/rpc/frame-connection.ts";
import { PeerTransport } from "../../src/rpc/peer/peer-transport.ts";
import { ownPlatform } from "../../src/rpc/peer/platform.ts";
import { FRAME_HEADER_BYTES, parseFrames } from "../../src/wire/framing.ts";
import type { Hello } from "../../src/wire/generated/messages.ts";
import type { PeerMessage } from "../../src/wire/peer-codec.ts";
import {
  decodePeerFrame,
  encodePeerFrame,
  PEER_MAGIC,
  PEER_VERSION,
} from "../../src/wire/peer-codec.ts";
import {
  appendEntries,
  bindListener,
  closeEverything,
  closeLater,
  dial,
  EventRecorder,
  eventually,
  helloOf,
  type PeerNode,
  readAll,
  readIndex,
  SILENT,
  startPeerNode,
  startPeers,
  stopTransport,
} from "./loopback.ts";

afterEach(closeEverything);

function pair(nodes: readonly PeerNode[]): readonly [PeerNode, PeerNode] {
  const [one, two] = nodes;
  if (one === undefined || two === undefined) throw new Error("two nodes expected");
  return [one, two];
}

describe("peers", () => {
  test("three nodes exchange hellos and messages on every connection", async () => {
    const nodes = await startPeers(3);
    for (const from of nodes) {
      for (const to of nodes) {
        if (from === to) continue;
        from.transport.send(to.id, [readIndex(from.id, to.id, 10 * from.id + to.id)], 777);
      }
    }
    for (const node of nodes) {
      await eventually(() => expect(node.recorder.received()).toHaveLength(2));
      const others = nodes.filter((other) => other !== node);
      for (const { id } of others) {
        expect(node.recorder.received()).toContainEqual(readIndex(id, node.id, 10 * id + node.id));
        // Each peer sends one hello on the outgoing connection and one on the incoming connection.
        const hellos = node.recorder.of("hello").filter(({ peer }) => peer.id === id);
        expect(hellos.map(({ peer }) => peer)).toEqual([helloOf(id), helloOf(id)]);
      }
      expect(node.recorder.of("messages").every(({ clockMs }) => clockMs === 777)).toBe(true);
      expect(node.recorder.of("disconnected")).toEqual([]);
    }
  });

  test("messages of any size arrive intact and in order", async () => {
    const [one, two] = pair(await startPeers(2));
    const sizes = [0, 1, 100_000, 3_000_000, 5, 900_000, 70_000, 7_500_000];
    const payloads = sizes.map((size, at) => Buffer.alloc(size, at + 1));
    for (const payload of payloads) one.transport.send(2, [appendEntries(1, 2, payload)], 0);
    await eventually(() => expect(two.recorder.received()).toHaveLength(sizes.length));
    const received = two.recorder.received().map((message) => {
      if (message.kind !== "AppendEntries") throw new Error(message.kind);
      return message.entries[0]?.payload ?? Buffer.alloc(0);
    });
    received.forEach((payload, at) => {
      expect(Buffer.compare(payload, payloads[at] ?? Buffer.alloc(0))).toBe(0);
    });
  });

  test("a large frame from an untrusted id is dropped, and its small frames are delivered", async () => {
    const [one, two] = pair(await startPeers(2));
    two.recorder.untrusted.add(1);
    await eventually(() => expect(two.recorder.of("hello")).toHaveLength(2));
    one.transport.send(2, [appendEntries(1, 2, Buffer.alloc(100_000))], 0);
    one.transport.send(2, [readIndex(1, 2, 5)], 0);
    await eventually(() => expect(two.recorder.received()).toEqual([readIndex(1, 2, 5)]));
  });

  test("a connection queues only a few replies for a peer that does not read them", () => {
    const socket = { write: vi.fn() };
    const events = { frame() {}, ended() {} };
    const connection = new FrameConnection(socket as unknown as Socket, () => null, 1, events);
    for (let ping = 0; ping < 10_000; ping += 1) connection.reply(Buffer.of(1));
    expect(socket.write).toHaveBeenCalledTimes(64);
  });

  test("cluster formation messages are delivered between peers", async () => {
    const [one, two] = pair(await startPeers(2));
    const admission = { incarnation: "cd", votesFrom: 7 };
    const request = { clusterId: "ab", phase: "forming", members: [1, 2, 300], admission } as const;
    one.transport.sendForm(2, request);
    const answer = { clusterId: "ab", phase: "forming", removedAt: 9, votesFrom: 4 } as const;
    two.transport.sendFormResult(1, answer);
    await eventually(() => {
      expect(two.recorder.of("form")).toEqual([{ kind: "form", from: 1, request }]);
      expect(one.recorder.of("formResult")).toEqual([{ kind: "formResult", from: 2, answer }]);
    });
  });

  test("messages with the wrong sender or recipient are not delivered", async () => {
    const [one, two] = pair(await startPeers(2));
    one.transport.send(2, [readIndex(9, 2, 1), readIndex(1, 9, 2), readIndex(1, 2, 3)], 0);
    await eventually(() => expect(two.recorder.received()).toEqual([readIndex(1, 2, 3)]));
  });

  test("messages sent while connecting are delivered once the connection is established", async () => {
    const listeners = [await bindListener(), await bindListener()] as const;
    const peers = new Map(listeners.map(({ address }, at) => [at + 1, formatAddress(address)]));
    const two = startPeerNode({ id: 2, listener: listeners[1], peers });
    const one = startPeerNode({ id: 1, listener: listeners[0], peers });
    one.transport.send(2, [readIndex(1, 2, 5)], 0);
    await eventually(() => expect(two.recorder.received()).toEqual([readIndex(1, 2, 5)]));
  });

  test.each([
    { directory: "the same", incarnation: helloOf(2).incarnation, arriving: [5, 6] },
    { directory: "another", incarnation: "f".repeat(32), arriving: [6] },
  ])(
    "a peer that reconnects with $directory directory receives the messages $arriving",
    async ({ incarnation, arriving }) => {
      const listeners = [await bindListener(), await bindListener()] as const;
      const peers = new Map(listeners.map(({ address }, at) => [at + 1, formatAddress(address)]));
      const timing = { helloMs: 60_000 };
      const one = startPeerNode({ id: 1, listener: listeners[0], peers, timing });
      const dialed: Socket[] = [];
      listeners[1].open({ http2: (socket) => socket.destroy(), peer: (s) => dialed.push(s) });
      /** Accepts node 1's next connection as a new process of node 2. */
      const answer = async (hello: PeerHello, whileDialing: () => void) => {
        await eventually(() => expect(dialed).toHaveLength(1));
        whileDialing();
        const transport = new PeerTransport({ id: 2, peers: new Map(), logger: SILENT });
        const recorder = new EventRecorder();
        transport.start(recorder, () => hello);
        closeLater(() => stopTransport(transport));
        transport.accept(dialed.pop() as Socket);
        await eventually(() => expect(one.transport.counts().get(2)?.connected).toBe(true));
        return { transport, recorder };
      };
      const send = (context: number) => one.transport.send(2, [readIndex(1, 2, context)], 0);
      await stopTransport((await answer(helloOf(2), () => {})).transport);
      const { recorder } = await answer({ ...helloOf(2), incarnation }, () => send(5));
      send(6);
      const expected = arriving.map((context) => readIndex(1, 2, context));
      await eventually(() => expect(recorder.received()).toContainEqual(readIndex(1, 2, 6)));
      expect(recorder.received()).toEqual(expected);
    },
  );
});

describe("transport logging", () => {
  test("an unreachable peer is logged once, and only after the startup grace period", async () => {
    const lines = { debug: 0, info: 0 };
    const countIn = (level: "debug" | "info") => (_: object, message: string) => {
      if (message === "cannot reach the peer") lines[level] += 1;
    };
    const logger = { ...SILENT, debug: countIn("debug"), info: countIn("info") };
    const listener = await bindListener();
    const gone = await bindListener();
    const peers = new Map([listener, gone].map((at, n) => [n + 1, formatAddress(at.address)]));
    await gone.close();
    startPeerNode({ id: 1, listener, peers, logger });
    await eventually(() => expect(lines.debug).toBeGreaterThan(2));
    expect(lines.info).toBe(0);
    const now = performance.now.bind(performance);
    vi.spyOn(performance, "now").mockImplementation(() => now() + 60_000);
    const before = lines.debug;
    await eventually(() => expect(lines.debug).toBeGreaterThan(before + 2));
    vi.restoreAllMocks();
    expect(lines.info).toBe(1);
  });
});

describe("unused connections", () => {
  test("a peer that abandons an unused connection is not logged as crashed", async () => {
    const info: unknown[] = [];
    const debug: string[] = [];
    const logger = {
      ...SILENT,
      info: (facts: object) => info.push(facts),
      debug: (_: object, message: string) => debug.push(message),
    };
    const listener = await bindListener();
    const peers = new Map([[1, formatAddress(listener.address)]]);
    const node = startPeerNode({ id: 1, listener, peers, logger });
    const { socket, kinds } = await claim(node, "one", false);
    await eventually(() => expect(kinds()).toEqual(["hello"]));
    socket.destroy();
    await eventually(() => expect(debug).toContain("the peer abandoned a connection"));
    expect(info).not.toContainEqual(expect.objectContaining({ how: "crashed" }));
    expect(node.recorder.of("disconnected")).toMatchObject([{ peer: 7 }]);
  });
});

describe("the end of a connection", () => {
  test("a peer that sends a goodbye message is not reported as crashed", async () => {
    const [one, two] = pair(await startPeers(2));
    await stopTransport(two.transport);
    await two.listener.close();
    await eventually(() => {
      const goodbye = { kind: "disconnected", peer: 2, how: "goodbye" };
      expect(one.recorder.of("disconnected")).toEqual([goodbye, goodbye]);
    });
    await eventually(() => {
      const refused = { kind: "unreachable", peer: 2, how: "refused" };
      expect(one.recorder.of("unreachable")).toContainEqual(refused);
    });
  });

  test("messages sent before stop() arrive before the goodbye message", async () => {
    const [one, two] = pair(await startPeers(2));
    two.transport.send(1, [{ kind: "TimeoutNow", from: 2, to: 1, term: 3 }], 0);
    await stopTransport(two.transport);
    await eventually(() => expect(one.recorder.of("disconnected")).toHaveLength(2));
    expect(one.recorder.received()).toHaveLength(1);
  });

  test("a stopped transport emits no more events and refuses connections", async () => {
    const [one, two] = pair(await startPeers(2));
    await stopTransport(one.transport);
    const before = one.recorder.seen.length;
    await stopTransport(two.transport);
    const socket = await dial(one.listener.address);
    socket.write(PEER_MAGIC);
    expect(await readAll(socket)).toHaveLength(0);
    expect(one.recorder.seen).toHaveLength(before);
  });

  test("a killed peer is immediately reported as crashed, and then as refusing connections", async () => {
    const listener = await bindListener();
    const child = spawnPeer(2, formatAddress(listener.address));
    const port = Number(String((await once(child.stdout ?? child, "data"))[0]));
    const peers = new Map([[2, `127.0.0.1:${port}`]]);
    // No ping is needed to detect this, because the kernel closes the connections of a dead
    // process.
    const one = startPeerNode({ id: 1, listener, peers, timing: { pingMs: 60_000 } });
    await eventually(() => expect(one.recorder.of("hello")).toHaveLength(2));
    child.kill("SIGKILL");
    await eventually(() => {
      const crashed = { kind: "disconnected", peer: 2, how: "crashed" };
      expect(one.recorder.of("disconnected")).toEqual([crashed, crashed]);
      const refused = one.recorder.of("unreachable").filter(({ how }) => how === "refused");
      expect(refused.length).toBeGreaterThanOrEqual(3);
    }, 5);
  });

  test("a restarted peer reconnects and sends a new hello", async () => {
    const [one, two] = pair(await startPeers(2));
    const { port } = two.listener.address;
    await stopTransport(two.transport);
    await two.listener.close();
    await eventually(() => expect(one.recorder.of("unreachable").length).toBeGreaterThan(1));
    const hellos = one.recorder.of("hello").length;
    const again = startPeerNode({
      id: 2,
      listener: await bindListener(port),
      peers: new Map([[1, formatAddress(one.listener.address)]]),
    });
    await eventually(() => expect(one.recorder.of("hello").length).toBe(hellos + 2));
    one.transport.send(2, [readIndex(1, 2, 8)], 0);
    await eventually(() => expect(again.recorder.received()).toEqual([readIndex(1, 2, 8)]));
  });

  test("a hung peer is considered disconnected after it misses several pings", async () => {
    const listener = await bindListener();
    const mute = await bindListener();
    mute.open({
      http2: (socket) => socket.destroy(),
      // Sends a hello and then nothing, like a suspended process.
      peer: (socket) => {
        socket.resume();
        socket.write(
          encodePeerFrame("hello", {
            ...helloOf(2),
            ...ownPlatform(),
            version: PEER_VERSION,
            to: 1,
          }),
        );
      },
    });
    const peers = new Map([[2, formatAddress(mute.address)]]);
    const one = startPeerNode({ id: 1, listener, peers, timing: { pingMs: 10 } });
    await eventually(() => {
      const crashed = { kind: "disconnected", peer: 2, how: "crashed" };
      expect(one.recorder.of("disconnected")).toContainEqual(crashed);
    });
  });

  test("a node that reaches a peer with another protocol version explains why they cannot connect", async () => {
    const [listener, newer] = [await bindListener(), await bindListener()];
    const hello = { ...helloOf(2), ...ownPlatform(), version: PEER_VERSION + 1, to: 1 };
    newer.open({
      http2: (socket) => socket.destroy(),
      peer: (socket) => socket.resume().write(encodePeerFrame("hello", hello)),
    });
    const info = vi.fn();
    const peers = new Map([[2, formatAddress(newer.address)]]);
    startPeerNode({ id: 1, listener, peers, logger: { ...SILENT, info } });
    await eventually(() =>
      expect(JSON.stringify(info.mock.calls)).toContain("cannot be in one cluster"),
    );
  });

  test("an idle connection stays open as long as its pings are answered", async () => {
    const listener = await bindListener();
    const other = await bindListener();
    let answered = 0;
    other.open({
      http2: (socket) => socket.destroy(),
      peer: (socket) => {
        socket.write(
          encodePeerFrame("hello", {
            ...helloOf(2),
            ...ownPlatform(),
            version: PEER_VERSION,
            to: 1,
          }),
        );
        const parser = parseFrames(
          () => 1_000,
          (bytes) => {
            if (decodePeerFrame(bytes).kind !== "ping") return;
            socket.write(encodePeerFrame("ping", { answer: true }));
            answered += 1;
          },
        );
        socket.on("data", (chunk: Buffer) => parser.push(chunk));
        socket.resume();
      },
    });
    const peers = new Map([[2, formatAddress(other.address)]]);
    const one = startPeerNode({ id: 1, listener, peers, timing: { pingMs: 5 } });
    await eventually(() => expect(answered).toBeGreaterThan(10));
    expect(one.recorder.of("disconnected")).toEqual([]);
  });

  test("a node answers its peers' pings", async () => {
    const [one] = pair(await startPeers(2));
    const socket = await dial(one.listener.address);
    const hello = encodePeerFrame("hello", {
      ...helloOf(7),
      ...ownPlatform(),
      version: PEER_VERSION,
      to: 1,
    });
    socket.write(Buffer.concat([PEER_MAGIC, hello, encodePeerFrame("ping", { answer: false })]));
    const frames: string[] = [];
    const parser = parseFrames(
      () => 1_000,
      (bytes) => frames.push(decodePeerFrame(bytes).kind ?? ""),
    );
    socket.on("data", (chunk: Buffer) => parser.push(chunk));
    await eventually(() => expect(frames).toEqual(["hello", "ping"]));
  });
});

describe("the wrong peer", () => {
  test("a peer is unreachable if a different node answers at its address", async () => {
    const [one, two] = pair(await startPeers(2));
    const peers = new Map([[3, formatAddress(two.listener.address)]]);
    const lost = startPeerNode({ id: 4, listener: await bindListener(), peers });
    await eventually(() => {
      const other = { kind: "unreachable", peer: 3, how: "other" };
      expect(lost.recorder.of("unreachable")).toContainEqual(other);
    });
    expect(lost.recorder.of("hello")).toEqual([]);
    expect(two.recorder.of("hello").map(({ peer }) => peer.id)).toEqual([1, 1]);
    expect(one.recorder.of("disconnected")).toEqual([]);
  });

  test("a peer is unreachable if something other than a node answers at its address", async () => {
    const listener = await bindListener();
    const other = await bindListener();
    other.open({ http2() {}, peer: (socket) => socket.end("HTTP/1.1 400 Bad Request\r\n\r\n") });
    const peers = new Map([[2, formatAddress(other.address)]]);
    const one = startPeerNode({ id: 1, listener, peers });
    await eventually(() => {
      expect(one.recorder.of("unreachable")[0]).toMatchObject({ peer: 2, how: "other" });
    });
  });

  test("a hello from an unknown node is passed on to the local node", async () => {
    const [one] = pair(await startPeers(2));
    const socket = await dial(one.listener.address);
    const hello = { ...helloOf(7), clusterId: "d".repeat(32) };
    socket.write(PEER_MAGIC);
    socket.write(
      encodePeerFrame("hello", { ...hello, ...ownPlatform(), version: PEER_VERSION, to: 1 }),
    );
    await eventually(() => {
      expect(one.recorder.of("hello").map(({ peer }) => peer)).toContainEqual(hello);
    });
    socket.write(encodePeerFrame("goodbye", {}));
    await eventually(() => {
      const goodbye = { kind: "disconnected", peer: 7, how: "goodbye" };
      expect(one.recorder.of("disconnected")).toEqual([goodbye]);
    });
  });

  test.each([
    ["another version", { version: PEER_VERSION + 1, to: 1, id: 7 }],
    ["the wrong recipient", { version: PEER_VERSION, to: 2, id: 7 }],
    ["the node's own id", { version: PEER_VERSION, to: 1, id: 1 }],
    ["another platform", { version: PEER_VERSION, to: 1, id: 7, host: "arm64 musl" }],
  ])(
    "a hello with %s is refused after the node replies with its own hello",
    async (_what, wrong) => {
      const [one] = pair(await startPeers(2));
      const hellos = one.recorder.of("hello").length;
      const socket = await dial(one.listener.address);
      socket.write(PEER_MAGIC);
      socket.write(encodePeerFrame("hello", { ...helloOf(7), ...ownPlatform(), ...wrong }));
      const answer = await readAll(socket);
      const to = wrong.id;
      expect(decodePeerFrame(answer.subarray(FRAME_HEADER_BYTES))).toMatchObject({
        kind: "hello",
        hello: { ...helloOf(1), ...ownPlatform(), version: PEER_VERSION, to },
      });
      expect(one.recorder.of("hello")).toHaveLength(hellos);
    },
  );

  test.each([
    ["a frame other than a hello", encodePeerFrame("goodbye", {})],
    ["a 4 GB frame", Buffer.from([255, 255, 255, 255, 0])],
    ["a malformed frame", Buffer.from([0, 0, 0, 3, 255, 255, 255])],
    ["a large frame before the hello", Buffer.from([0, 16, 0, 0])],
  ])(
    "a peer that starts with %s is disconnected without affecting other connections",
    async (_what, bytes) => {
      const [one, two] = pair(await startPeers(2));
      const socket = await dial(one.listener.address);
      socket.write(PEER_MAGIC);
      socket.write(bytes);
      expect(await readAll(socket)).toHaveLength(0);
      two.transport.send(1, [readIndex(2, 1, 1)], 0);
      await eventually(() => expect(one.recorder.received()).toHaveLength(1));
      expect(one.recorder.of("disconnected")).toEqual([]);
    },
  );
});

/** Opens a connection that claims to be node 7. `answers` controls whether it replies to pings. */
async function claim(node: PeerNode, run: string, answers: boolean, given: Partial<Hello> = {}) {
  const socket = await dial(node.listener.address);
  const hello = { ...helloOf(7), ...ownPlatform(), version: PEER_VERSION, to: 1, run, ...given };
  const frames: PeerMessage[] = [];
  const parser = parseFrames(
    () => 100_000,
    (bytes) => {
      const frame = decodePeerFrame(bytes);
      frames.push(frame);
      if (frame.kind === "ping" && answers) socket.write(encodePeerFrame("ping", { answer: true }));
    },
  );
  socket.on("data", (chunk: Buffer) => parser.push(chunk));
  const closed = new Promise((resolve) => socket.once("close", resolve));
  socket.write(Buffer.concat([PEER_MAGIC, encodePeerFrame("hello", hello)]));
  const kinds = () => frames.map(({ kind }) => kind);
  return { socket, frames, kinds, closed };
}

describe("two processes with the same id", () => {
  const hellos = (node: PeerNode) => node.recorder.of("hello").filter(({ peer }) => peer.id === 7);
  const lost = (node: PeerNode) =>
    node.recorder.of("disconnected").filter(({ peer }) => peer === 7);

  test("a second process with the same id is refused while the first one is responsive", async () => {
    const [one] = pair(await startPeers(2));
    const first = await claim(one, "first", true);
    await eventually(() => expect(first.kinds()).toContain("hello"));
    const address = "127.0.0.1:1";
    const second = await claim(one, "second", true, { address, incarnation: "another" });
    await second.closed;
    const { incarnation, address: holder } = helloOf(7);
    expect(second.frames).toEqual([{ kind: "taken", taken: { address: holder, incarnation } }]);
    expect(hellos(one)).toHaveLength(1);
    expect(lost(one)).toEqual([]);
    // A copy of the first process's hello is also refused.
    const copy = await claim(one, "first", true);
    await copy.closed;
    expect(copy.kinds()).toEqual(["taken"]);
    expect(hellos(one)).toHaveLength(1);
    first.socket.write(encodePeerFrame("ping", { answer: false }));
    await eventually(() => expect(first.kinds()).toEqual(["hello", "ping", "ping", "ping"]));
  });

  test("a second process with the same id is accepted once the first one exits or stops responding", async () => {
    const [one] = pair(await startPeers(2, { pingMs: 50 }));
    const first = await claim(one, "first", false);
    await eventually(() => expect(first.kinds()).toContain("hello"));
    const second = await claim(one, "second", false);
    await first.closed;
    await eventually(() => expect(second.kinds()).toContain("hello"));
    expect(lost(one)).toHaveLength(1);
    const third = await claim(one, "third", false);
    second.socket.destroy();
    await eventually(() => expect(third.kinds()).toContain("hello"));
    expect(hellos(one)).toHaveLength(3);
  });

  test("only a few processes may wait for an id, however slowly its holder responds", async () => {
    const [one] = pair(await startPeers(2, { pingMs: 600_000 }));
    const holder = await claim(one, "holder", false);
    await eventually(() => expect(holder.kinds()).toContain("hello"));
    let closed = 0;
    for (let run = 0; run < 20; run += 1)
      void (await claim(one, `${run}`, false)).closed.then(() => closed++);
    await eventually(() => expect(closed).toBe(16));
  });

  test("a process replaces a lower-ranked process that has the same id", async () => {
    const [one] = pair(await startPeers(2));
    const first = await claim(one, "first", true, { incarnation: "weak" });
    await eventually(() => expect(first.kinds()).toContain("hello"));
    one.recorder.weak.add("weak");
    const second = await claim(one, "second", true);
    await first.closed;
    await eventually(() => expect(second.kinds()).toContain("hello"));
    const last = one.recorder.seen.slice(-2).map(({ kind }) => kind);
    expect(last).toEqual(["disconnected", "hello"]);
  });

  test("a process whose id is already in use is refused and reports the conflict", async () => {
    const [one, two] = pair(await startPeers(2));
    const peers = new Map([[1, formatAddress(one.listener.address)]]);
    const second = startPeerNode({ id: 2, listener: await bindListener(), peers });
    const { address, incarnation } = helloOf(2);
    await eventually(() => {
      const taken = { kind: "taken", holder: { address, incarnation } };
      expect(second.recorder.of("taken")[0]).toEqual(taken);
    });
    expect(second.recorder.of("hello")).toEqual([]);
    expect(one.recorder.of("disconnected")).toEqual([]);
    two.transport.send(1, [readIndex(2, 1, 1)], 0);
    await eventually(() => expect(one.recorder.received()).toHaveLength(1));
  });
});

test("a peer that reconnects is accepted when its old connection has ended or is silent", async () => {
  const [one] = pair(await startPeers(2, { pingMs: 50 }));
  const old = await claim(one, "same", false);
  await eventually(() => expect(old.kinds()).toContain("hello"));
  const reconnected = await claim(one, "same", false);
  await eventually(() => expect(reconnected.kinds()).toContain("hello"));
  await old.closed;
  const last = one.recorder.seen.slice(-2).map(({ kind }) => kind);
  expect(last).toEqual(["disconnected", "hello"]);
});

test("a peer with several addresses is reached at whichever address it is listening on", async () => {
  const [listener, other, free] = [
    await bindListener(),
    await bindListener(),
    await bindListener(),
  ];
  await free.close();
  const gone = formatAddress(free.address);
  const one = startPeerNode({ id: 1, listener, peers: new Map([[2, gone]]) });
  startPeerNode({ id: 2, listener: other, peers: new Map() });
  await eventually(() => expect(one.recorder.of("unreachable").length).toBeGreaterThan(0));
  one.transport.setPeers(new Map([[2, [gone, formatAddress(other.address)]]]));
  await eventually(() => expect(one.recorder.of("hello").map(({ peer }) => peer.id)).toEqual([2]));
});

describe("a peer's send queue", () => {
  test("messages that overflow a peer's queue are dropped and counted", async () => {
    const listener = await bindListener();
    const slow = await bindListener();
    const answer = encodePeerFrame("hello", {
      ...helloOf(2),
      ...ownPlatform(),
      version: PEER_VERSION,
      to: 1,
    });
    let wake = () => {};
    slow.open({
      http2: (socket) => socket.destroy(),
      peer: (socket) => {
        socket.write(answer);
        wake = () => socket.resume();
      },
    });
    const peers = new Map([[2, formatAddress(slow.address)]]);
    const maxQueueBytes = 4_000_000;
    const one = startPeerNode({
      id: 1,
      listener,
      peers,
      maxQueueBytes,
      timing: { pingMs: 60_000 },
    });
    await eventually(() => expect(one.transport.counts().get(2)?.connected).toBe(true));
    const payload = Buffer.alloc(500_000);
    for (let sent = 0; sent < 100; sent++) {
      one.transport.send(2, [appendEntries(1, 2, payload)], 0);
      await new Promise((resolve) => setImmediate(resolve));
      expect(one.transport.counts().get(2)?.queuedBytes).toBeLessThanOrEqual(maxQueueBytes);
    }
    const counts = one.transport.counts().get(2);
    expect(counts?.droppedFull).toBeGreaterThan(10);
    expect((counts?.droppedFull ?? 0) + (counts?.sentMessages ?? 0)).toBe(100);
    wake();
    await eventually(() => expect(one.transport.counts().get(2)?.queuedBytes).toBe(0));
    one.transport.send(2, [appendEntries(1, 2, payload)], 0);
    expect(one.transport.counts().get(2)?.droppedFull).toBe(counts?.droppedFull);
  });

  test("messages to a peer that is down are dropped and counted", async () => {
    const free = await bindListener();
    await free.close();
    const peers = new Map([[2, formatAddress(free.address)]]);
    const one = startPeerNode({ id: 1, listener: await bindListener(), peers });
    await eventually(() => expect(one.recorder.of("unreachable").length).toBeGreaterThan(0));
    one.transport.send(2, [readIndex(1, 2, 1), readIndex(1, 2, 2)], 0);
    await eventually(() => expect(one.transport.counts().get(2)?.droppedDown).toBe(2));
  });

  test("an invalid peer address is rejected when the transport is created", () => {
    const peers = new Map([[2, "nowhere"]]);
    expect(() => new PeerTransport({ id: 1, peers, logger: SILENT })).toThrow(/expected HOST:PORT/);
  });
});

function spawnPeer(id: number, peer: string): ChildProcess {
  const entry = join(import.meta.dirname, "peer-child.ts");
  const args = ["--import", "tsx", entry, String(id), peer];
  const child = spawn(process.execPath, args, { stdio: ["ignore", "pipe", "inherit"] });
  closeLater(async () => {
    child.kill("SIGKILL");
  });
  return child;
}

test("a connection introduces its node once, and is closed if the node describes itself at length", async () => {
  const [one] = pair(await startPeers(2));
  const { socket, closed } = await claim(one, "a", true);
  const hello = { ...helloOf(7), ...ownPlatform(), version: PEER_VERSION, to: 1 };
  const form = { clusterId: "c".repeat(100_000), phase: "formed", members: [] } as const;
  socket.write(encodePeerFrame("hello", { ...hello, incarnation: "another" }));
  socket.write(encodePeerFrame("form", form));
  await closed;
  expect(one.recorder.of("hello").filter(({ peer }) => peer.id === 7)).toHaveLength(1);
  expect(one.recorder.of("form")).toEqual([]);
});
