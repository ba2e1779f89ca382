/** Tests that the arguments and results of procedures arrive unchanged or are rejected. */

import fc from "fast-check";
import protobuf from "protobufjs";
import { expect, test } from "vitest";
import { BalsaError } from "../../src/model/errors.ts";
import {
  BATCH,
  PROCEDURE_CALL,
  PROCEDURE_LIST,
  PROCEDURE_VALUE,
} from "../../src/wire/generated/tags.ts";
import { MessageWriter } from "../../src/wire/message-writer.ts";
import { decodeArguments, decodeCall, encodeCall } from "../../src/wire/procedure-codec.ts";
import { textOf } from "../../src/wire/statement-text.ts";

const decode = (batch: Uint8Array) => decodeArguments(decodeCall(batch));
const copy = (...args: unknown[]) => decode(encodeCall("f", args, 10_000));
const nested = (levels: number): unknown => (levels === 0 ? 1 : [nested(levels - 1)]);

const VALUES = [
  ...[null, undefined, true, false, 0, -0, 0.1, Number.NaN, -Infinity, 1n, -(2n ** 63n)],
  ...["", "\0é😀", Buffer.of(), Buffer.of(0, 255), new Date(-1), [], {}, nested(32)],
  { a: [undefined, { "": null }], b: undefined },
  JSON.parse('{ "__proto__": { "isAdmin": true } }'),
];

test("supported values arrive unchanged", () => {
  expect(copy(...VALUES)).toStrictEqual(VALUES);
});

const cycle: unknown[] = [];
cycle.push(cycle, cycle);

test.for<[unknown, RegExp]>([
  [() => {}, /a function/],
  [Symbol("s"), /a symbol/],
  [2n ** 63n, /64 bits/],
  ["\ud800", /lone surrogate/],
  [{ "\ud800": 1 }, /lone surrogate/],
  [[new Set()], /instance of Set/],
  [new Float32Array(1), /instance of Float32Array/],
  [new (class City {})(), /instance of City/],
  [cycle, /a cycle/],
  [nested(33), /32 levels/],
])("an unsupported value is rejected (%#)", ([value, message]) => {
  expect(() => copy(1, value)).toThrow(/^argument 2 of f contains/);
  expect(() => copy(value)).toThrow(message);
});

test("a value whose shared parts expand exponentially exceeds the size limit", () => {
  let value: unknown = 1;
  for (let level = 0; level < 32; level += 1) value = [value, value];
  expect(() => copy(value)).toThrow(/requestBytes/);
});

test("a getter that encodes another call does not corrupt the outer call", () => {
  const value = {
    get inner() {
      return copy("x");
    },
  };
  expect(copy("outer", value)).toEqual(["outer", { inner: ["x"] }]);
});

test("the decoder rejects deep nesting instead of overflowing the stack", () => {
  const writer = new MessageWriter().start().uint32(BATCH.call).fork();
  writer.uint32(PROCEDURE_CALL.args).fork();
  for (let level = 0; level < 5_000; level += 1) {
    writer.uint32(PROCEDURE_VALUE.list).fork().uint32(PROCEDURE_LIST.values).fork();
  }
  for (let open = 0; open < 10_002; open += 1) writer.ldelim();
  expect(() => decode(writer.finish())).toThrow(/32 levels/);
});

test("a corrupted call either decodes or throws a BalsaError", () => {
  const valid = encodeCall("f", VALUES, Infinity);
  const change = fc.tuple(fc.integer({ min: 1, max: valid.length - 1 }), fc.nat(255));
  const property = fc.property(fc.array(change, { maxLength: 3 }), (changes) => {
    const bytes = Buffer.from(valid);
    for (const [at, byte] of changes) bytes[at] = byte;
    try {
      decode(bytes);
    } catch (error) {
      expect(error).toBeInstanceOf(BalsaError);
    }
  });
  fc.assert(property, { seed: 1, numRuns: 500 });
});

test("a call that a protobuf library has encoded is decoded", () => {
  const schema = protobuf.loadSync(
    new URL("../../proto/balsa/v1/sql.proto", import.meta.url).pathname,
  );
  const object = {
    properties: [{ name: "to", value: { list: { values: [{ bigint: -1 }, {}] } } }],
  };
  const call = { name: "f", args: [{ number: 0 }, { boolean: false }, { object }] };
  const batch = schema.lookupType("Batch").encode({ call, resent: true }).finish();
  expect(decodeCall(batch)).toMatchObject({ name: "f", isResent: true });
  expect(decode(batch)).toStrictEqual([0, false, { to: [-1n, null] }]);
});

test("operators see the name of a call but not its arguments", () => {
  const bytes = encodeCall("transfer", ["secret"], Infinity);
  expect(textOf({ kind: "batch", bytes })).toBe("CALL transfer");
});
