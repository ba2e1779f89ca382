/** Tests that no decoder builds a list of any length that a client chooses. */

import { join } from "node:path";
import protobuf from "protobufjs";
import { expect, test } from "vitest";
import { LIST_LENGTHS_MAX } from "../../proto/generator/codecs.ts";
import { loadSchema } from "../../proto/generator/schema.ts";
import { DEFAULT_LIMITS } from "../../src/model/limits.ts";
import { VouchRequestCodec, WatchCodec } from "../../src/wire/generated/codecs.ts";
import {
  BATCH,
  PROCEDURE_CALL,
  PROCEDURE_OBJECT,
  PROCEDURE_VALUE,
  STATEMENT,
  VOUCH_REQUEST,
  WATCH,
} from "../../src/wire/generated/tags.ts";
import { MessageWriter } from "../../src/wire/message-writer.ts";
import { PlainBatchReader } from "../../src/wire/plain-batch.ts";
import { decodeArguments } from "../../src/wire/procedure-codec.ts";
import { decodeBatch, decodeStatement } from "../../src/wire/statement-codec.ts";

/** Encodes so many empty fields. */
const repeat = (tag: number, count: number) => Buffer.alloc(2 * count, Uint8Array.of(tag, 0));
const field = (tag: number, content: Uint8Array) =>
  new MessageWriter().start().uint32(tag).bytes(content).finish();
const exceeds = (limit: string) =>
  expect.objectContaining({ code: "LIMIT_EXCEEDED", facts: expect.objectContaining({ limit }) });

test("every list that a generated decoder reads from a client has a limit", () => {
  const { services, generated } = loadSchema(join(import.meta.dirname, "../../proto"));
  const requests = services
    .filter(({ name }) => name === "Sql" || name === "Cluster")
    .flatMap(({ methodsArray }) => methodsArray.map((method) => method.resolvedRequestType));
  // A batch stays encoded in its request, and can contain these.
  const inBatch = generated.filter(({ name }) => ["Replay", "CatalogChange"].includes(name));
  const types = new Set([...requests, ...inBatch]);
  const lists: string[] = [];
  for (const type of types)
    for (const { name, repeated, map, resolvedType } of type?.fieldsArray ?? []) {
      if (repeated || map) lists.push(`${type?.name}.${name}`);
      if (resolvedType instanceof protobuf.Type) types.add(resolvedType);
    }
  expect(lists.sort()).toEqual(Object.keys(LIST_LENGTHS_MAX).sort());
});

test.each([
  ["Watch.tables", (count: number) => WatchCodec.decode(repeat(WATCH.tables, count))],
  [
    "VouchRequest.ids",
    (count: number) => VouchRequestCodec.decode(field(VOUCH_REQUEST.ids | 2, Buffer.alloc(count))),
  ],
])("%s is decoded up to its limit, and no further", (name, decode) => {
  const max = LIST_LENGTHS_MAX[name] as number;
  decode(max);
  expect(() => decode(max + 1)).toThrow(exceeds("listLength"));
});

test("a request's statements are limited, but those of a log entry are not", () => {
  const batch = repeat(BATCH.statements, DEFAULT_LIMITS.statements + 1);
  expect(() => decodeBatch(batch, DEFAULT_LIMITS)).toThrow(exceeds("statements"));
  expect(decodeBatch(batch).statements).toHaveLength(DEFAULT_LIMITS.statements + 1);
});

test.each(["args", "named"] as const)("a statement's %s values are limited", (kind) => {
  const statementOf = (count: number) =>
    Buffer.concat([repeat(STATEMENT.sql, 1), repeat(STATEMENT[kind], count)]);
  decodeStatement(statementOf(DEFAULT_LIMITS.parameters));
  const statement = statementOf(DEFAULT_LIMITS.parameters + 1);
  const batch = field(BATCH.statements, statement);
  expect(() => decodeStatement(statement)).toThrow(exceeds("parameters"));
  expect(() => decodeBatch(batch, DEFAULT_LIMITS)).toThrow(exceeds("parameters"));
  expect(new PlainBatchReader().read(batch)).toBe(false);
  expect(decodeBatch(batch).statements).toHaveLength(1);
});

test("the values in all arguments of a call are limited together", () => {
  const properties = repeat(PROCEDURE_OBJECT.properties, 500_000);
  const object = field(PROCEDURE_CALL.args, field(PROCEDURE_VALUE.object, properties));
  const encoded = Buffer.concat([object, repeat(PROCEDURE_CALL.args, 500_000)]);
  expect(() => decodeArguments({ name: "f", encoded, isResent: false })).toThrow(
    exceeds("listLength"),
  );
});
