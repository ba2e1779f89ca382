/** Tests snapshot transfers over real sockets, using in-memory files. */

import { createHash } from "node:crypto";
import { createServer, type Server, type Socket } from "node:net";
import { crc32 } from "node:zlib";
import { afterEach, describe, expect, it } from "vitest";
import type { LocalStatus } from "../../src/ports/node-service.ts";
import type {
  Completion,
  IncomingSnapshot,
  OutgoingSnapshot,
  SnapshotFiles,
  SnapshotManifest,
} from "../../src/ports/snapshot.ts";
import { SnapshotTransfer } from "../../src/rpc/snapshot/snapshot-transfer.ts";
import {
  decodeSnapshotFrame,
  encodeSnapshotFrame,
  SNAPSHOT_MAGIC,
} from "../../src/wire/snapshot-codec.ts";
import { SNAPSHOT_CHUNK_BYTES, SNAPSHOT_PAGE_BYTES } from "../../src/wire/snapshot-sizes.ts";
import { silent } from "../node/fakes.ts";
import { SlowLink } from "../support/faults/slow-link.ts";

const PAGE = SNAPSHOT_PAGE_BYTES;

/** Returns three and a half chunks of distinct data. */
function content(): Buffer {
  const bytes = Buffer.alloc(3.5 * SNAPSHOT_CHUNK_BYTES);
  for (let at = 0; at < bytes.length; at += 4) bytes.writeUInt32LE((at * 2_654_435_761) >>> 0, at);
  return bytes;
}

function manifestOf(bytes: Buffer): SnapshotManifest {
  const chunks: number[] = [];
  for (let at = 0; at < bytes.length; at += SNAPSHOT_CHUNK_BYTES) {
    chunks.push(crc32(bytes.subarray(at, at + SNAPSHOT_CHUNK_BYTES)));
  }
  const digest = createHash("sha256").update(bytes).digest("hex");
  return { id: "a", index: 70, term: 3, configuration: null, bytes: bytes.length, chunks, digest };
}

/**
 * A node's in-memory files: the snapshot that it offers, and the part of a snapshot that it has
 * received.
 */
class MemoryFiles implements SnapshotFiles {
  readonly copying = null;
  gives: Buffer | null = null;
  holds: Buffer = Buffer.alloc(0);
  finished = 0;
  released = 0;
  /** Bytes read from the offered snapshot. */
  served = 0;
  /** Runs before each write. */
  onWrite: (writes: number) => void = () => {};
  #writes = 0;

  digest() {
    return { open() {}, cancel() {} };
  }

  copyTo = async () => false;

  offerChecked(_id: number, done: Completion<OutgoingSnapshot>): void {
    this.offer(0, null, done);
  }

  receiveDatabase(...args: Parameters<SnapshotFiles["receive"]>): string {
    this.receive(...args);
    return "copy";
  }

  refresh(): void {
    this.offerOne();
  }

  offerOne(): void {
    throw new Error("a transfer uses only packs");
  }

  offer(_atLeast: number, _id: string | null, done: Completion<OutgoingSnapshot>): void {
    const bytes = this.gives;
    if (bytes === null) return void setImmediate(() => done(new Error("nothing here"), null));
    const snapshot: OutgoingSnapshot = {
      manifest: manifestOf(bytes),
      read: (offset, length, give) => {
        const part = Buffer.from(bytes.subarray(offset, offset + length));
        this.served += part.length;
        setImmediate(() => give(null, part));
      },
      release: () => {
        this.released += 1;
      },
    };
    setImmediate(() => done(null, snapshot));
  }

  begun(): string {
    return "";
  }

  receive(manifest: SnapshotManifest, done: Completion<IncomingSnapshot>): void {
    const incoming: IncomingSnapshot = {
      read: (offset, bytes, give) => {
        const part = Buffer.from(this.holds.subarray(offset, offset + bytes));
        setImmediate(() => give(null, part));
      },
      write: (offset, bytes, give) => {
        this.#writes += 1;
        this.onWrite(this.#writes);
        const size = Math.max(this.holds.length, offset + bytes.length);
        const grown = Buffer.alloc(size);
        this.holds.copy(grown);
        grown.set(bytes, offset);
        this.holds = grown;
        setImmediate(() => give(null));
      },
      finish: (give) => {
        this.finished += 1;
        this.holds = this.holds.subarray(0, manifest.bytes);
        const same = createHash("sha256").update(this.holds).digest("hex") === manifest.digest;
        setImmediate(() => give(same ? null : new Error("the digest differs")));
      },
      abandon: () => {},
    };
    setImmediate(() => done(null, incoming));
  }
}

interface End {
  readonly files: MemoryFiles;
  readonly transfer: SnapshotTransfer;
  readonly sockets: Socket[];
  /** Returns the number of bytes that this end has sent to its clients. */
  sent(): number;
}

const servers: Server[] = [];
const transfers: SnapshotTransfer[] = [];

afterEach(async () => {
  for (const transfer of transfers.splice(0)) transfer.stop(() => {});
  for (const server of servers.splice(0)) await new Promise((done) => server.close(done));
});

function statusOf(id: number, changes: Partial<LocalStatus>): LocalStatus {
  const base = {
    id,
    role: "follower",
    clusterId: "c",
    appliedIndex: 70,
    unavailableReason: undefined,
  };
  return { ...base, ...changes } as LocalStatus;
}

/**
 * Starts node 2 behind a minimal version of the shared listener and returns it with its address.
 */
async function listening(changes: Partial<LocalStatus> = {}, sendsMax = 2, silenceMs = 15_000) {
  const files = new MemoryFiles();
  files.gives = content();
  const transfer = new SnapshotTransfer({
    id: 2,
    addressOf: () => null,
    logger: silent,
    sendsMax,
    silenceMs,
  });
  transfer.start(files, () => statusOf(2, changes));
  transfers.push(transfer);
  const sockets: Socket[] = [];
  const server = createServer((socket) => {
    sockets.push(socket);
    socket.once("data", (chunk: Buffer) => {
      socket.pause();
      expect(chunk.subarray(0, 8)).toEqual(SNAPSHOT_MAGIC);
      if (chunk.length > 8) socket.unshift(chunk.subarray(8));
      transfer.accept(socket);
    });
    socket.on("error", () => {});
  });
  await new Promise<void>((done) => server.listen(0, "127.0.0.1", done));
  servers.push(server);
  const address = server.address();
  const port = typeof address === "object" && address !== null ? address.port : 0;
  const sent = () => sockets.reduce((sum, { bytesWritten }) => sum + bytesWritten, 0);
  const end: End = { files, transfer, sockets, sent };
  return { ...end, address: `127.0.0.1:${port}` };
}

function receiver(address: string | null) {
  const files = new MemoryFiles();
  const transfer = new SnapshotTransfer({ id: 1, addressOf: () => address, logger: silent });
  transfer.start(files, () => statusOf(1, { appliedIndex: 3 }));
  transfers.push(transfer);
  const fetch = (atLeast = 60) =>
    new Promise<string>((resolve) => {
      transfer.fetch(2, atLeast, {
        ready: ({ index, term }) => resolve(`ready ${index}/${term}`),
        failed: (reason) => resolve(reason),
      });
    });
  return { files, fetch, transfer };
}

describe("a transfer", () => {
  it("a node reports that it is waiting while its source makes the copy", async () => {
    const source = await listening();
    const offer = source.files.offer.bind(source.files);
    const requested = new Promise<Parameters<typeof offer>>((resolve) => {
      source.files.offer = (...args) => resolve(args);
    });
    const { fetch, transfer } = receiver(source.address);
    const fetched = fetch();
    await expect.poll(() => transfer.copying).toBe("waiting for node 2 to make a copy");
    offer(...(await requested));
    await fetched;
    expect(transfer.copying).toBeNull();
  });

  it("a transfer continues while a chunk takes longer to arrive than the source's timeout", async () => {
    const source = await listening({}, 2, 1_000);
    source.files.gives = content().subarray(0, 600_000);
    const link = await SlowLink.to(source.address);
    expect(
      await receiver(link.address)
        .fetch()
        .finally(() => link.close()),
    ).toBe("ready 70/3");
  });

  it("a transfer copies the whole file to a node with no data, and releases the source's copy", async () => {
    const source = await listening();
    const { files, fetch } = receiver(source.address);
    expect(await fetch()).toBe("ready 70/3");
    expect(files.holds.equals(content())).toBe(true);
    expect(files.finished).toBe(1);
    await expect.poll(() => source.files.released).toBe(1);
  });

  it("a transfer sends only the pages that differ", async () => {
    const source = await listening();
    const { files, fetch } = receiver(source.address);
    files.holds = content();
    for (const page of [0, 300, 301, 895]) files.holds[page * PAGE + 7] = 0xee;
    expect(await fetch()).toBe("ready 70/3");
    expect(files.holds.equals(content())).toBe(true);
    // Only four pages and the hashes of three chunks should have been sent.
    expect(source.sent()).toBeLessThan(5 * PAGE + 3 * 2_048 + 1_000);
  });

  it("a transfer corrects the length of the receiver's file", async () => {
    const source = await listening();
    const longer = receiver(source.address);
    longer.files.holds = Buffer.concat([content(), Buffer.alloc(500_000, 1)]);
    expect(await longer.fetch()).toBe("ready 70/3");
    expect(longer.files.holds.equals(content())).toBe(true);
    const shorter = receiver(source.address);
    shorter.files.holds = content().subarray(0, 2.3 * SNAPSHOT_CHUNK_BYTES);
    expect(await shorter.fetch()).toBe("ready 70/3");
    expect(shorter.files.holds.equals(content())).toBe(true);
  });

  it("an interrupted transfer resumes from the data it has already stored", async () => {
    const source = await listening();
    const { files, fetch } = receiver(source.address);
    files.onWrite = (writes) => {
      if (writes === 2) for (const socket of source.sockets) socket.destroy();
    };
    expect(await fetch()).toMatch(/closed|lost|ECONNRESET/);
    await expect.poll(() => source.files.released).toBe(1);
    const servedBefore = source.files.served;
    files.onWrite = () => {};
    expect(await fetch()).toBe("ready 70/3");
    expect(files.holds.equals(content())).toBe(true);
    expect(source.files.served - servedBefore).toBeLessThanOrEqual(2.5 * SNAPSHOT_CHUNK_BYTES);
  });

  it("a transfer fails if a chunk does not match its checksum", async () => {
    const source = await listening();
    const { files, fetch } = receiver(source.address);
    const bytes = content();
    source.files.gives = bytes;
    const offer = source.files.offer.bind(source.files);
    source.files.offer = (atLeast, id, done) => {
      offer(atLeast, id, (error, snapshot) => {
        bytes[5] = (bytes[5] as number) ^ 1;
        done(error, snapshot);
      });
    };
    expect(await fetch()).toMatch(/chunk 0 does not match its checksum/);
    expect(files.finished).toBe(0);
  });

  it.each([
    ["in another cluster", { clusterId: "other" }, /cluster other/],
    ["that is not serving", { unavailableReason: "its data differs" }, /is not serving/],
    ["that is blank", { role: "blank" as const }, /it is blank/],
    ["with another id", { id: 3 }, /it is node 3/],
  ])("a transfer is refused by a node %s", async (_what, changes, reason) => {
    const source = await listening(changes);
    expect(await receiver(source.address).fetch()).toMatch(reason);
  });

  it("a transfer times out if the source does not catch up to the required index", async () => {
    const status = { appliedIndex: 40 };
    const source = await listening(status);
    expect(await receiver(source.address).fetch(60)).toMatch(
      /applied index 40, but 60 is required/,
    );
  });

  it("a transfer is refused when the source is at its concurrency limit", async () => {
    const source = await listening({}, 1);
    const nodes = [receiver(source.address), receiver(source.address)];
    const answers = await Promise.all(nodes.map(({ fetch }) => fetch()));
    expect(answers.sort()).toEqual([
      "ready 70/3",
      "refused: it is already sending the maximum number of snapshots",
    ]);
  });

  it("a transfer fails immediately if the source is not listening", async () => {
    expect(await receiver("127.0.0.1:1").fetch()).toMatch(/ECONNREFUSED/);
    expect(await receiver(null).fetch()).toMatch(/is unknown/);
  });
});

describe("frames", () => {
  it("every kind of snapshot frame survives a round trip", () => {
    const request = { version: 1, clusterId: "c", from: 1, to: 2, atLeast: 7, begun: "x" };
    const manifest = manifestOf(content());
    const frames = [
      { kind: "request", request },
      { kind: "manifest", manifest },
      { kind: "refusal", refusal: { reason: "no" } },
      { kind: "keepAlive", keepAlive: {} },
      { kind: "getHashes", getHashes: { chunk: 3 } },
      { kind: "hashes", hashes: { chunk: 3, data: Buffer.from("12345678") } },
      { kind: "getPages", getPages: { chunk: 4_000_000, pages: [0, 9, 255] } },
      { kind: "pages", pages: { chunk: 1, data: Buffer.alloc(PAGE, 7) } },
    ] as const;
    for (const frame of frames) {
      const bytes = encodeSnapshotFrame(frame);
      expect(bytes.readUInt32BE(0)).toBe(bytes.length - 4);
      expect(decodeSnapshotFrame(bytes.subarray(4))).toEqual(frame);
    }
  });

  it("a frame that is malformed or has impossible values is refused with PROTOCOL", () => {
    const manifest = { ...manifestOf(content()), chunks: [1] };
    const bad = [
      Buffer.alloc(0),
      Buffer.from("\u0005abc"),
      encodeSnapshotFrame({ kind: "manifest", manifest }).subarray(4),
      ...[[256], [3, 3], [4, 3]].map((pages) =>
        encodeSnapshotFrame({ kind: "getPages", getPages: { chunk: 0, pages } }).subarray(4),
      ),
    ];
    for (const bytes of bad) {
      expect(() => decodeSnapshotFrame(bytes), bytes.toString("hex")).toThrow(/malformed message/);
    }
  });
});
