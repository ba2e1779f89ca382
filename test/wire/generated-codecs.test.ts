/** Tests the behavior that proto/generator/ adds to the protobufjs codecs. */

import { expect, test } from "vitest";
import { decodeFailure } from "../../src/wire/failure-codec.ts";
import * as codecs from "../../src/wire/generated/codecs.ts";

const hex = (text: string) => Buffer.from(text, "hex");

test("a decoded message is a plain object that has every field", () => {
  const decoded = codecs.UpgradeEngineRequestCodec.decode(hex(""));
  expect(decoded).toStrictEqual({ version: undefined, majority: false, timeoutMs: 0 });
});

test("default values are omitted except in optional fields", () => {
  const request = { steps: [], timeoutMs: 0 };
  expect(codecs.ChangeMembersRequestCodec.encode(request)).toEqual(hex(""));
  expect(codecs.ChangeMembersRequestCodec.encode({ ...request, expected: 0 })).toEqual(hex("1000"));
});

test("a lazy field is returned as an undecoded view of the input", () => {
  const bytes = hex("0a02ffff");
  const { batch } = codecs.ExecuteRequestCodec.decode(bytes);
  expect(batch.buffer).toBe(bytes.buffer);
  expect([batch.byteOffset, batch.length]).toEqual([bytes.byteOffset + 2, 2]);
});

test("a known field with the wrong wire type is skipped", () => {
  // This encodes `index` as bytes, whose contents would be misread as `timeout_ms` if they were not
  // skipped.
  expect(codecs.ArchiveRequestCodec.decode(hex("0a021007"))).toEqual({ index: 0, timeoutMs: 0 });
});

test("a repeated number is decoded from both packed and unpacked form", () => {
  expect(codecs.GetPagesCodec.decode(hex("120201021003")).pages).toEqual([1, 2, 3]);
});

test("an int64 beyond 2^53 is decoded as a bigint", () => {
  const codec = codecs.ValuesAfterErrorCodec;
  for (const lastInsertRowid of [-1, 2n ** 63n - 1n, -(2n ** 63n)])
    expect(codec.decode(codec.encode({ lastInsertRowid }))).toEqual({ lastInsertRowid });
});

test("a failure with an unrecognized outcome value is decoded as having an unknown outcome", () => {
  expect(decodeFailure(hex("1809")).outcome).toBe("unknown");
});

test("an error detail named __proto__ is dropped", () => {
  const { facts } = codecs.FailureCodec.decode(hex("2a0e0a095f5f70726f746f5f5f120178"));
  expect(facts).toStrictEqual({});
});

test.each([
  ["a uint64 beyond 2^53", codecs.ArchiveRequestCodec, "088080808080808010"],
  ["a field number of 0", codecs.ArchiveRequestCodec, "0000"],
  ["an unknown enum value", codecs.QueryRequestCodec, "1009"],
  ["an absent enum that has no default", codecs.MemberStepCodec, "1004"],
  ["an absent oneof", codecs.RequestCodec, "0801"],
  ["a nested message that is longer than its parent", codecs.RequestCodec, "2a0508"],
  ["a nested length beyond 32 bits", codecs.RequestCodec, "2a8080808010"],
  ["a value that extends beyond its nested message", codecs.RequestCodec, "2a010801"],
])("decoding %s fails with PROTOCOL", (_name, codec, bytes) => {
  expect(() => codec.decode(hex(bytes))).toThrow(expect.objectContaining({ code: "PROTOCOL" }));
});
