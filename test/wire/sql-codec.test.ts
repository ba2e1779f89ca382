/**
 * Tests the codecs for statements, results, frames and log entries against protobufjs reflection.
 */

import fc from "fast-check";
import { describe, expect, test } from "vitest";
import { mayBeNumbered } from "../../src/model/args.ts";
import { BalsaError, type Failure } from "../../src/model/errors.ts";
import { type BindValue, Real } from "../../src/model/value.ts";
import { decodeFailure, encodeFailure } from "../../src/wire/failure-codec.ts";
import { StatusResponseCodec } from "../../src/wire/generated/codecs.ts";
import type { Command, Request, StatusResponse } from "../../src/wire/generated/messages.ts";
import {
  decodeCommand,
  decodeNodeAction,
  encodeCommand,
  encodeNodeAction,
} from "../../src/wire/log-codec.ts";
import {
  BatchResultWriter,
  decodeBatchResult,
  decodeObjectChunk,
  decodeRowChunk,
  RowChunkWriter,
} from "../../src/wire/result-codec.ts";
import {
  decodeServerFrame,
  encodeClientFrame,
  type ServerResponse,
} from "../../src/wire/sql-codec.ts";
import {
  decodeBatch,
  decodeStatement,
  encodeBatch,
  encodeScript,
  encodeStatement,
} from "../../src/wire/statement-codec.ts";
import type { SqliteValue } from "../../src/wire/value-codec.ts";
import { headerOf } from "../support/data/header.ts";
import { decodeClientFrame, encodeServerFrame } from "../support/data/sql-frames.ts";
import { cases } from "../support/runner/cases.ts";
import { writeSeed } from "../support/runner/random.ts";
import { messageType } from "./schema.ts";

const INT64 = fc.bigInt({ min: -(2n ** 63n), max: 2n ** 63n - 1n });
const INTEGERS = fc.oneof(
  INT64,
  fc.constantFrom(0n, -1n, 2n ** 53n, -(2n ** 53n), 2n ** 63n - 1n, -(2n ** 63n), 2n ** 32n),
);
const BYTES = fc.uint8Array({ maxLength: 300 });
// Lone surrogates are excluded because UTF-8 cannot represent them.
const TEXT = fc.oneof(
  fc.string({ unit: "grapheme", maxLength: 80 }),
  fc.string({ maxLength: 300 }),
  fc.constantFrom("é".repeat(42), "€".repeat(42), "a".repeat(43), "\u0000", "😀".repeat(21)),
);
// The encoder names or refuses the values of a statement with a parameter such as `:1`.
const SQL = TEXT.filter((sql) => !mayBeNumbered(sql));
const SQLITE_VALUE: fc.Arbitrary<SqliteValue> = fc.oneof(
  fc.constant(null),
  INTEGERS,
  fc.double({ noNaN: true }),
  TEXT,
  BYTES,
);
const UINT = fc.maxSafeNat();
const UINT32 = fc.nat(0xffff_ffff);

/** Converts a Value decoded by protobufjs to a SQLite value. */
function fromProto(value: Record<string, unknown>): SqliteValue {
  if ("integer" in value) return BigInt(String(value["integer"]));
  if ("real" in value) return value["real"] as number;
  if ("text" in value) return value["text"] as string;
  if ("blob" in value) return new Uint8Array(value["blob"] as Uint8Array);
  return null;
}

function decodeByReflection(type: string, bytes: Uint8Array): Record<string, unknown> {
  const reflected = messageType(type);
  return reflected.toObject(reflected.decode(bytes), { longs: String }) as Record<string, unknown>;
}

function plain(value: SqliteValue): SqliteValue {
  return value instanceof Uint8Array ? Uint8Array.from(value) : value;
}

describe("statements", () => {
  test("protobufjs and the engine decode a client's statements identically", () => {
    fc.assert(
      fc.property(SQL, fc.array(SQLITE_VALUE, { maxLength: 8 }), (sql, args) => {
        const bytes = encodeStatement({ sql, args: args.map((a) => (a === null ? null : a)) });
        const ours = decodeStatement(bytes);
        expect(ours.sql).toBe(sql);
        const theirs = decodeByReflection("Statement", bytes);
        const values = ((theirs["args"] ?? []) as Record<string, unknown>[]).map(fromProto);
        expect((ours.args.values as SqliteValue[]).map(plain)).toStrictEqual(values);
      }),
    );
  });

  test("the engine decodes statements that protobufjs has encoded", () => {
    const named = fc.dictionary(fc.string({ minLength: 1, maxLength: 20 }), SQLITE_VALUE);
    fc.assert(
      fc.property(TEXT, named, (sql, args) => {
        const type = messageType("Statement");
        const fields = Object.fromEntries(
          Object.entries(args).map(([name, value]) => [name, toProto(value)]),
        );
        const bytes = type.encode(type.fromObject({ sql, named: fields })).finish();
        const ours = decodeStatement(bytes);
        expect(ours.sql).toBe(sql);
        for (const [name, value] of Object.entries(args)) {
          const found = (ours.args.values as Record<string, SqliteValue>)[name] ?? null;
          expect(plain(found)).toStrictEqual(plain(value));
        }
      }),
    );
  });

  test.each<[BindValue, SqliteValue]>([
    [1, 1n],
    [1.5, 1.5],
    [-0, -0],
    [Number.POSITIVE_INFINITY, Number.POSITIVE_INFINITY],
    [Number.NaN, null],
    [2 ** 53, 2n ** 53n],
    [-(2 ** 53), -(2n ** 53n)],
    [2 ** 62, 2n ** 62n],
    [2 ** 63, 2 ** 63],
    [1e300, 1e300],
    [true, 1n],
    [false, 0n],
    [2n ** 63n - 1n, 2n ** 63n - 1n],
    [null, null],
    ["", ""],
    [new Uint8Array(0), new Uint8Array(0)],
    [new Real(100), 100],
    [new Real(Number.NaN), null],
    [new Uint16Array([0x0101, 0x0202, 0x0303]).subarray(1, 2), Uint8Array.of(2, 2)],
    [new DataView(Uint8Array.of(1, 2, 3).buffer, 1), Uint8Array.of(2, 3)],
  ])("the parameter %o is bound as %o", (given, expected) => {
    const { args } = decodeStatement(encodeStatement({ sql: "?", args: [given] }));
    expect(plain((args.values as SqliteValue[])[0] ?? null)).toStrictEqual(expected);
  });

  test.each<[string, unknown, RegExp]>([
    ["undefined", undefined, /parameter 1 is undefined; pass null for SQL NULL/],
    ["an object", { a: 1 }, /parameter 1 is of an unsupported type \(Object\)/],
    ["an array", [1], /unsupported type \(Array\)/],
    ["a function", () => 1, /parameter 1 is a function/],
    ["a symbol", Symbol("s"), /parameter 1 is a symbol/],
    ["a large bigint", 2n ** 63n, /does not fit in 64 bits/],
    ["a Date", new Date(0), /parameter 1 is a Date.*write datetime\(\?\)/],
  ])("%s cannot be bound", (_name, value, message) => {
    const encode = () => encodeStatement({ sql: "?", args: [value as BindValue] });
    expect(encode).toThrow(message);
    expect(encode).toThrow(expect.objectContaining({ code: "INVALID_ARGUMENT" }));
  });

  test.each([
    ["$2, $1, $2", { 1: "a", 2: "b" }],
    [":2, @1", { 1: "a", 2: "b" }],
    ["$02", { "02": "b" }],
    ["?2, ?1", ["a", "b"]],
    ["'$2', ?, $b1 -- $1", ["a", "b"]],
  ])("an array for the parameters %s is sent as %o", (sql, values) => {
    const { args } = decodeStatement(encodeStatement({ sql, args: ["a", "b"] }));
    expect(args.values).toEqual(values);
  });

  test.each([
    ["$1", "the statement has 1 parameter, but 2 were given"],
    ["$1, $3", "the statement has 3 parameters, but 2 were given"],
    ["@0, @1", "the statement has @0: number its parameters from 1"],
    ["?, $1", "the statement mixes $1 with ?"],
    ["$2, ?1", "the statement mixes $2 with ?1"],
    [":a, $1", "the statement mixes $1 with :a"],
  ])("two values for the parameters %s are refused", (sql, message) => {
    expect(() => encodeStatement({ sql, args: ["a", "b"] })).toThrow(message);
  });

  test("the error for an invalid named parameter includes its name", () => {
    const encode = () => encodeStatement({ sql: ":id", args: { id: undefined as never } });
    expect(encode).toThrow(/parameter id is undefined/);
  });

  test("errors for exceeded limits suggest an alternative", () => {
    const long = "x".repeat(10 * 1024 * 1024);
    expect(() => encodeStatement({ sql: long })).toThrow(/pass values as parameters/);
    const blob = new Uint8Array(100 * 1024 * 1024);
    expect(() => encodeStatement({ sql: "?", args: [blob] })).toThrow(
      /split it across several rows/,
    );
    const part = new Uint8Array(5 * 1024 * 1024);
    expect(() =>
      encodeBatch([
        { sql: "?", args: [part] },
        { sql: "?", args: [part] },
      ]),
    ).toThrow(expect.objectContaining({ code: "LIMIT_EXCEEDED" }));
    const many = Array.from({ length: 10_001 }, () => ({ sql: "SELECT 1" }));
    expect(() => encodeBatch(many)).toThrow(/10001 statements/);
    // A failed encoding must not affect the next one.
    expect(decodeStatement(encodeStatement({ sql: "SELECT 1" })).sql).toBe("SELECT 1");
  });

  test("batches and scripts survive a round trip", () => {
    const batch = encodeBatch([
      { sql: "a", args: [1] },
      { sql: "b", args: { x: "y" } },
    ]);
    expect(decodeBatch(batch)).toMatchObject({
      script: false,
      statements: [
        { sql: "a", args: { kind: "positional", values: [1n] } },
        { sql: "b", args: { kind: "named" } },
      ],
    });
    expect(decodeBatch(encodeScript("a; b"))).toMatchObject({ script: true });
    expect(decodeByReflection("Batch", encodeScript("a; b"))).toStrictEqual({
      statements: [{ sql: "a; b" }],
      script: true,
    });
  });
});

function toProto(value: SqliteValue): object {
  if (value === null) return {};
  if (typeof value === "bigint") return { integer: String(value) };
  if (typeof value === "number") return { real: value };
  if (typeof value === "string") return { text: value };
  return { blob: value };
}

describe("results", () => {
  const ROWS = fc.array(fc.array(SQLITE_VALUE, { minLength: 2, maxLength: 2 }), { maxLength: 20 });

  test("rows survive a round trip", () => {
    const writer = new BatchResultWriter();
    fc.assert(
      fc.property(ROWS, INTEGERS, (rows, rowid) => {
        writer.start();
        writer.beginResult(headerOf(["a", "b"]));
        for (const row of rows) writer.row(row);
        writer.endResult(7, rowid);
        const bytes = writer.finish();
        const [result] = decodeBatchResult(bytes, "bigint");
        expect(result?.changes).toBe(7);
        expect(result?.lastInsertRowid).toBe(rowid);
        expect(
          result?.rows.map((row) => [row["a"], row["b"]].map((v) => plain(v ?? null))),
        ).toEqual(rows.map((row) => row.map(plain)));
        const theirs = decodeByReflection("BatchResult", bytes)["results"] as {
          rows?: unknown[];
        }[];
        expect(theirs[0]?.rows?.length ?? 0).toBe(rows.length);
      }),
    );
  });

  test("integers are decoded as number or bigint, as requested", () => {
    const writer = new RowChunkWriter();
    writer.start(headerOf(["n"]));
    writer.row([2n ** 53n]);
    writer.row([-5n]);
    const bytes = writer.finish();
    expect(decodeRowChunk(bytes, "auto").rows).toStrictEqual([[2n ** 53n], [-5]]);
    expect(decodeRowChunk(bytes, "bigint").rows).toStrictEqual([[2n ** 53n], [-5n]]);
    expect(() => decodeRowChunk(bytes, "number")).toThrow(/too large for a number/);
  });

  test("integers of every encoded length survive a round trip", () => {
    const powers = Array.from({ length: 63 }, (_, bits) => 2n ** BigInt(bits));
    const values = powers.flatMap((power) => [power - 1n, power, -power, -2n * power]);
    const writer = new RowChunkWriter();
    writer.start();
    writer.row(values);
    expect(decodeRowChunk(writer.finish(), "bigint").rows).toStrictEqual([values]);
  });

  test("rows of every chunk become objects in column order, and the last of two equal names wins", () => {
    const columns = ["b", "__proto__", "a", "b"];
    const writer = new RowChunkWriter();
    for (const isFirst of [true, false]) {
      writer.start(isFirst ? headerOf(columns) : undefined);
      writer.row([1n, null, -0, "x"]);
      const { rows } = decodeObjectChunk(writer.finish(), "auto", isFirst ? [] : columns);
      expect(rows.map(Object.entries)).toStrictEqual([
        [
          ["b", "x"],
          ["__proto__", null],
          ["a", -0],
        ],
      ]);
      expect(Object.getPrototypeOf(rows[0])).toBe(Object.prototype);
    }
  });

  test("a column called __proto__ is decoded like any other", () => {
    const writer = new BatchResultWriter();
    writer.start();
    writer.beginResult(headerOf(["__proto__"]));
    writer.row(["x"]);
    writer.endResult(0, 0);
    const [result] = decodeBatchResult(writer.finish(), "auto");
    expect(Object.keys(result?.rows[0] ?? {})).toStrictEqual(["__proto__"]);
  });
});

describe("envelopes", () => {
  const execute = fc.record({
    kind: fc.constant("execute" as const),
    batch: BYTES,
    session: UINT,
    sequence: UINT,
    acknowledgedThrough: UINT,
    timeoutMs: UINT32,
    noForward: fc.boolean(),
  });
  const query = fc.record({
    kind: fc.constant("query" as const),
    statement: BYTES,
    consistency: fc.constantFrom("linearizable" as const, "session" as const, "stale" as const),
    atLeast: UINT,
    maxStalenessMs: UINT32,
    timeoutMs: UINT32,
    window: UINT32,
  });
  const openSession = fc.record({
    kind: fc.constant("openSession" as const),
    timeoutMs: UINT32,
    noForward: fc.boolean(),
  });
  const body = fc.oneof(
    execute,
    query,
    openSession,
    fc.record({ kind: fc.constant("fetch" as const), chunks: UINT32 }),
    fc.record({ kind: fc.constant("cancel" as const) }),
  );
  const request: fc.Arbitrary<Request> = fc.record({ id: UINT32, body });

  const failure: fc.Arbitrary<Failure> = fc.record({
    code: fc.constantFrom("REFUSED" as const, "SQLITE_CONSTRAINT_UNIQUE" as const),
    message: TEXT,
    outcome: fc.constantFrom("applied" as const, "not-applied" as const, "unknown" as const),
    statementIndex: UINT32,
    facts: fc.dictionary(
      fc.string({ maxLength: 20 }).filter((name) => name !== "__proto__"),
      TEXT,
      { noNullPrototype: true },
    ),
  });
  const responseBody = fc.oneof(
    fc.record({ kind: fc.constant("execute" as const), result: BYTES, index: UINT }),
    fc.record({
      kind: fc.constant("query" as const),
      chunk: BYTES,
      done: fc.boolean(),
      node: UINT,
      index: UINT,
      lagMs: UINT,
    }),
    fc.record({ kind: fc.constant("openSession" as const), session: UINT, index: UINT }),
    fc.record({ kind: fc.constant("failure" as const), failure }),
  );
  const response: fc.Arbitrary<ServerResponse> = fc.record({ id: UINT32, body: responseBody });

  /** Converts buffer views to plain arrays so that they can be compared. */
  const unwrap = (value: unknown): unknown =>
    JSON.parse(
      JSON.stringify(value, (_key, inner) =>
        inner instanceof Uint8Array ? [...inner] : inner?.type === "Buffer" ? inner.data : inner,
      ),
    );

  test("client and server frames survive a round trip", () => {
    fc.assert(
      fc.property(fc.array(request, { maxLength: 5 }), (requests) => {
        expect(unwrap(decodeClientFrame(encodeClientFrame(requests)))).toStrictEqual(
          unwrap(requests),
        );
      }),
    );
    fc.assert(
      fc.property(fc.array(response, { maxLength: 5 }), (responses) => {
        expect(unwrap(decodeServerFrame(encodeServerFrame(responses)))).toStrictEqual(
          unwrap(responses),
        );
      }),
    );
  });

  test("protobufjs decodes a frame that contains a batch", () => {
    const batch = encodeBatch([{ sql: "SELECT ?", args: [5] }]);
    const frame = encodeClientFrame([
      {
        id: 3,
        body: {
          kind: "execute",
          batch,
          session: 2 ** 40,
          sequence: 1,
          acknowledgedThrough: 0,
          timeoutMs: 10,
          noForward: true,
        },
      },
      { id: 4, body: { kind: "cancel" } },
    ]);
    expect(decodeByReflection("ClientFrame", frame)).toStrictEqual({
      requests: [
        {
          id: 3,
          execute: {
            batch: { statements: [{ sql: "SELECT ?", args: [{ integer: "5" }] }] },
            session: String(2 ** 40),
            sequence: "1",
            timeoutMs: 10,
            noForward: true,
          },
        },
        { id: 4, cancel: {} },
      ],
    });
  });

  test("failures survive a round trip and can be decoded by protobufjs", () => {
    fc.assert(
      fc.property(failure, (given) => {
        expect(decodeFailure(encodeFailure(given))).toEqual(given);
        const theirs = decodeByReflection("Failure", encodeFailure(given));
        expect(theirs["message"] ?? "").toBe(given.message);
      }),
    );
  });

  test("a failure with an unknown code becomes INTERNAL, with the code in its details", () => {
    const type = messageType("Failure");
    const bytes = type.encode(type.fromObject({ code: "NOVELTY", message: "m" })).finish();
    expect(decodeFailure(bytes)).toMatchObject({ code: "INTERNAL", facts: { code: "NOVELTY" } });
  });

  test("decoding arbitrary bytes fails only with PROTOCOL or INVALID_ARGUMENT", () => {
    fc.assert(
      fc.property(BYTES, (bytes) => {
        for (const decode of [decodeClientFrame, decodeServerFrame, decodeBatch, decodeCommand]) {
          try {
            decode(bytes);
          } catch (error) {
            expect(error).toBeInstanceOf(BalsaError);
            expect(["PROTOCOL", "INVALID_ARGUMENT"]).toContain((error as BalsaError).code);
          }
        }
      }),
      { numRuns: cases(500) },
    );
  });
});

test("a command survives a round trip and can be decoded by protobufjs", () => {
  const commands: fc.Arbitrary<Command> = fc.record({
    timeMs: UINT,
    seed: UINT32.map(writeSeed),
    session: UINT,
    sequence: UINT,
    acknowledgedThrough: UINT,
    user: fc.string({ maxLength: 64 }),
    digest: UINT32,
    writeOptions: fc.option(fc.record({ foreignKeys: fc.boolean() }), { nil: undefined }),
    action: fc.record({
      kind: fc.constant("batch" as const),
      batch: BYTES,
      failed: fc.constant([]),
    }),
  });
  fc.assert(
    fc.property(commands, (command) => {
      const decoded = decodeCommand(encodeCommand(command));
      const { action } = decoded;
      if (action.kind !== "batch") throw new Error(action.kind);
      const batch = Uint8Array.from(action.batch);
      expect({ ...decoded, action: { ...action, batch } }).toEqual({ ...command, version: 6 });
      expect(encodeCommand(decoded)).toEqual(encodeCommand(command));
    }),
  );
  const batch = encodeBatch([{ sql: "x" }]);
  const bytes = encodeCommand({
    timeMs: 5,
    seed: writeSeed(0xffff_ffff),
    session: 0,
    sequence: 0,
    acknowledgedThrough: 0,
    user: "",
    digest: 0x8000_0000,
    action: { kind: "batch", batch, failed: [] },
  });
  expect(decodeByReflection("Command", bytes)).toStrictEqual({
    version: 6,
    timeMs: "5",
    seed: writeSeed(0xffff_ffff),
    batch: { batch: { statements: [{ sql: "x" }] } },
    digest: 0x8000_0000,
  });
});

test("a command is encoded as the documented bytes", () => {
  const bytes = encodeCommand({
    timeMs: 1_700_000_000_000,
    seed: writeSeed(1),
    session: 3,
    sequence: 4,
    acknowledgedThrough: 2,
    user: "",
    digest: 5,
    action: {
      kind: "batch",
      batch: encodeBatch([{ sql: "INSERT INTO t VALUES (?)", args: [-1] }]),
      failed: [],
    },
  });
  expect(bytes.toString("hex")).toBe(
    "08061080d095ffbc31" +
      `1a2001${"00".repeat(31)}` +
      "280330043802" +
      "4505000000" +
      "5a2b0a290a270a18494e5345525420494e544f20742056414c55455320283f29120b08ffffffffffffffffff01",
  );
});

test("a command with an unsupported format version is rejected", () => {
  expect(() => decodeCommand(Buffer.from([0x08, 0x0b]))).toThrow(/version 11.*upgrade Balsa/);
  expect(() => decodeCommand(Buffer.from([0x08, 0x05]))).toThrow(/format version 5/);
});

test("a command with an unknown action is refused", () => {
  // This encodes version 6 followed by an empty field 30.
  const bytes = Buffer.from("0806f20100", "hex");
  expect(() => decodeCommand(bytes)).toThrow(/Command.action is missing.*upgrade Balsa/);
});

test("a status response survives a round trip", () => {
  const status: StatusResponse = {
    id: 1,
    role: "leader",
    term: 2 ** 40,
    leader: 1,
    leaderAddress: "a:1",
    lastIndex: 3,
    commitIndex: 2,
    appliedIndex: 1,
    lagMs: 0,
    databaseBytes: 2 ** 35,
    feedBytes: 2 ** 33,
    feedOldestMs: 1_700_000_000_000,
    clusterId: "c",
    version: "v",
    address: "a:1",
    members: [
      {
        id: 1,
        address: "a:1",
        role: "learner",
        awaitsVote: true,
        connected: true,
        matchIndex: 2 ** 33,
        caughtUp: true,
        stuck: true,
        engineVersion: "engine 2",
      },
    ],
    unavailableReason: undefined,
    pid: 9,
    configurationIndex: 7,
    highestId: 3,
    engineVersion: "engine 1",
    ownEngineVersion: "engine 2",
    settings: ["foreign_keys off"],
    archiveProblem: "the disk is full",
    proceduresVersion: "abc",
    archive: { archivedIndex: 5, lagMs: 6 },
    caller: { user: "shop", role: "write", database: "acme" },
    problems: [{ code: "A", severity: "warning", message: "b", fix: "c", runbook: "d" }],
    usage: undefined,
    extensions: "vec 00",
    copying: "sending a snapshot",
    longWrite: { index: 3, leaderMs: 9_000, elapsedMs: 2_000 },
  };
  expect(StatusResponseCodec.decode(StatusResponseCodec.encode(status))).toStrictEqual(status);
  expect(() => StatusResponseCodec.decode(Buffer.from([0xff]))).toThrow(BalsaError);
});

test("a content check step is distinguished from other commands", () => {
  const content = { index: 7, digest: "5a11" };
  const bytes = encodeNodeAction({ kind: "content", content });
  expect(decodeNodeAction(bytes)).toMatchObject({ content });
  expect(decodeByReflection("Command", bytes)).toMatchObject({
    content: { index: "7", digest: "5a11" },
  });
  const nothing = {
    seed: writeSeed(0),
    session: 0,
    sequence: 0,
    acknowledgedThrough: 0,
    user: "",
  };
  const action = { kind: "openSession" } as const;
  const write = { ...nothing, timeMs: 1, digest: 0, action };
  expect(decodeNodeAction(encodeCommand(write))).toBeNull();
});
