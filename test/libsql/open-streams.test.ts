import { expect, test } from "vitest";
import { OpenStreams } from "../../src/libsql/open-streams.ts";
import type { SqlStream } from "../../src/libsql/sql-stream.ts";

const ANA = { user: "ana", role: "write", delegation: "for:certificate:ana" } as const;

class FakeStream {
  isFresh = false;
  hasOnlyTexts = false;
  isClosed = false;
  state = { rowid: null, changes: null, keys: "unknown" };

  async close(): Promise<void> {
    this.isClosed = true;
  }
}

function streamOf(fake = new FakeStream()): SqlStream {
  return fake as object as SqlStream;
}

test("a baton is valid only once, and only if the user's role has not changed", async () => {
  const streams = new OpenStreams();
  const stream = streamOf();
  const baton = streams.keep(stream, ANA);
  const refusal = expect.objectContaining({ code: "TRANSACTION_ABORTED" });
  expect(() =>
    streams.take(baton, { ...ANA, user: "eva", delegation: "for:certificate:eva" }),
  ).toThrow(refusal);
  expect(() => streams.take(baton, { ...ANA, role: "read" })).toThrow(refusal);
  expect(streams.take(baton, ANA)).toBe(stream);
  expect(() => streams.take(baton, ANA)).toThrow(refusal);
  await streams.close();
});

test("a client may retry a request if its lost stream had no open transaction", async () => {
  const streams = new OpenStreams();
  const stream = new FakeStream();
  stream.hasOnlyTexts = true;
  const baton = streams.keep(streamOf(stream), ANA);
  await streams.close();
  const expired = expect.objectContaining({ code: "STREAM_EXPIRED" });
  expect(() => streams.take(baton, ANA)).toThrow(expired);
});

test("a stream that exceeds the limit is rolled back, and only its next request fails", async () => {
  const streams = new OpenStreams();
  for (let count = 0; count < 1_000; count += 1) streams.keep(streamOf(), ANA);
  const late = new FakeStream();
  const baton = streams.keep(streamOf(late), ANA);
  expect(late.isClosed).toBe(true);
  expect(() => streams.take(baton, ANA)).toThrow("its node had too many");
  await streams.close();
});

test("a user who has reached the stream limit does not lock out other users", async () => {
  const streams = new OpenStreams();
  for (let count = 0; count < 1_000; count += 1) streams.keep(streamOf(), ANA);
  const eva = { ...ANA, user: "eva", delegation: "for:certificate:eva" };
  const stream = streamOf();
  expect(streams.take(streams.keep(stream, eva), eva)).toBe(stream);
  await streams.close();
});
