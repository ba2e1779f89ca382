/** Tests the content digest over gRPC, including message order, errors and cancellation. */

import { Client, credentials } from "@grpc/grpc-js";
import { expect, test } from "vitest";
import { ContentDigest } from "../../src/client/admin/content-digest.ts";
import { BalsaError } from "../../src/model/errors.ts";
import type { DigestEvents, DigestScope, SnapshotFiles } from "../../src/ports/snapshot.ts";
import { formatAddress } from "../../src/rpc/addresses.ts";
import { FakeNode, serve } from "./fake-node.ts";
import { eventually } from "./loopback.ts";

/** Lets the test stand in for the child process that reads the database. */
class PlayedFiles {
  events: DigestEvents | null = null;
  deep = false;
  opened = 0;
  cancelled = 0;

  digest({ deep }: DigestScope, events: DigestEvents) {
    this.deep = deep;
    this.events = events;
    return { open: () => (this.opened += 1), cancel: () => (this.cancelled += 1) };
  }
}

async function asked(deep = false, silenceMs = 10_000) {
  const files = new PlayedFiles();
  const node = new FakeNode();
  const snapshots = { accept() {}, files: files as unknown as SnapshotFiles };
  const server = await serve(node, { snapshots });
  const digest = new ContentDigest({ endpoint: formatAddress(server.address), deep, silenceMs });
  const events = await eventually(() => {
    if (files.events === null) throw new Error("not asked yet");
    return files.events;
  });
  return { files, node, digest, events };
}

test("a digest stream reports that it is ready, takes its snapshot on request, then sends each table", async () => {
  const { files, digest, events } = await asked(true);
  expect(files.deep).toBe(true);
  const progress: unknown[] = [];
  digest.onProgress = (table, rows) => progress.push([table, rows]);
  events.ready();
  await digest.ready;
  expect(files.opened).toBe(0);
  digest.open();
  await eventually(() => expect(files.opened).toBe(1));
  events.opened({ index: 12, term: 3 });
  expect(await digest.opened).toBe(12);
  events.progress("t", 4_096);
  events.table({ name: "t", rows: 5_000, hash: "ab" });
  events.damage("row 3 missing from index i");
  events.unchecked("too costly");
  events.ended(null, { index: 7, content: null, all: "", next: 9 });
  expect(await digest.content).toEqual({
    next: 9,
    unchecked: ["too costly"],
    node: 1,
    index: 12,
    tables: [{ name: "t", rows: 5_000, hash: "ab" }],
    damage: ["row 3 missing from index i"],
  });
  expect(progress).toEqual([["t", 4_096]]);
});

test("a digest is cancelled when its client disconnects", async () => {
  const { files, digest, events } = await asked();
  events.ready();
  await digest.ready;
  // Open first, because before `open` the end of the stream would also cancel the digest.
  digest.open();
  await eventually(() => expect(files.opened).toBe(1));
  digest.cancel();
  await eventually(() => expect(files.cancelled).toBeGreaterThan(0));
  await expect(digest.content).rejects.toMatchObject({ code: "CANCELLED" });
});

test("digest errors reach the client unchanged", async () => {
  const first = await asked();
  first.events.ended(new BalsaError("OVERLOADED", "2 others are comparing nodes already"), null);
  await expect(first.digest.ready).rejects.toMatchObject({ code: "OVERLOADED" });
  const second = await asked();
  second.node.queryFailure = {
    code: "NOT_SERVING",
    message: "its effects differ",
    outcome: "not-applied",
    statementIndex: 0,
    facts: {},
  };
  second.events.ready();
  await second.digest.ready;
  second.digest.open();
  await expect(second.digest.opened).rejects.toMatchObject({ code: "NOT_SERVING" });
  expect(second.files.opened).toBe(0);
  expect(second.files.cancelled).toBeGreaterThan(0);
});

test("a digest that makes no progress times out", async () => {
  const { digest } = await asked(false, 1_000);
  await expect(digest.ready).rejects.toMatchObject({ code: "DEADLINE_EXCEEDED" });
});

test("a digest is cancelled when its client ends the stream before the snapshot", async () => {
  const files = new PlayedFiles();
  const snapshots = { accept() {}, files: files as unknown as SnapshotFiles };
  const server = await serve(new FakeNode(), { snapshots });
  const client = new Client(formatAddress(server.address), credentials.createInsecure());
  const bytes = (message: Buffer) => message;
  const call = client.makeBidiStreamRequest("/balsa.v1.Cluster/Digest", bytes, bytes);
  const ended = new Promise<Error>((resolve) => call.once("error", resolve));
  call.on("data", () => {});
  call.write(Buffer.alloc(0));
  call.end();
  expect((await ended).message).toContain("before the client sent an open request");
  await eventually(() => expect(files.cancelled).toBeGreaterThan(0));
  client.close();
});
