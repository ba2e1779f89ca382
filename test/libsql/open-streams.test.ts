import { expect, test } from "vitest";
import { OpenStreams } from "../../src/libsql/open-streams.ts";
import type { SqlStream } from "../../src/libsql/sql-stream.ts";

const ANA = { user: "ana", role: "write", delegation: "for:certificate:ana" } as const;

class FakeStream {
  database = "main";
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
    streams.take(baton, { ...ANA, user: "eva", delegation: "for:certificate:eva" }, "main"),
  ).toThrow(refusal);
  expect(() => streams.take(baton, { ...ANA, role: "read" }, "main")).toThrow(refusal);
  expect(streams.take(baton, ANA, "main")).toBe(stream);
  expect(() => streams.take(baton, ANA, "main")).toThrow(refusal);
  await streams.close();
});

test("a client may retry a request if its lost stream had no open transaction", async () => {
  const streams = new OpenStreams();
  const stream = new FakeStream();
  stream.hasOnlyTexts = true;
  const baton = streams.keep(streamOf(stream), ANA);
  await streams.close();
  const expired = expect.objectContaining({ code: "STREAM_EXPIRED" });
  expect(() => streams.take(baton, ANA, "main")).toThrow(expired);
});

test("a stream that exceeds the limit is rolled back, and only its next request fails", async () => {
  const streams = new OpenStreams();
  for (let count = 0; count < 1_000; count += 1) streams.keep(streamOf(), ANA);
  const late = new FakeStream();
  const baton = streams.keep(streamOf(late), ANA);
  expect(late.isClosed).toBe(true);
  expect(() => streams.take(baton, ANA, "main")).toThrow("its node had too many");
  await streams.close();
});

test("a user who has reached the stream limit does not lock out other users", async () => {
  const streams = new OpenStreams();
  for (let count = 0; count < 1_000; count += 1) streams.keep(streamOf(), ANA);
  const eva = { ...ANA, user: "eva", delegation: "for:certificate:eva" };
  const stream = streamOf();
  expect(streams.take(streams.keep(stream, eva), eva, "main")).toBe(stream);
  await streams.close();
});

test.for([false, true])(
  "a baton is valid only for its database (fresh stream: %s)",
  async (isFresh) => {
    const streams = new OpenStreams();
    const stream = streamOf(Object.assign(new FakeStream(), { database: "acme", isFresh }));
    const baton = streams.keep(stream, ANA);
    for (const other of ["main", "beta"])
      expect(() => streams.take(baton, ANA, other)).toThrow("belongs to another database");
    if (!isFresh)
      expect(() => streams.take(baton.replace("~acme", "~beta"), ANA, "beta")).toThrow(
        "rolled back",
      );
    expect(streams.take(baton, ANA, "acme")).toBe(isFresh ? null : stream);
    await streams.close();
  },
);
