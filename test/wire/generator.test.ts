/** Tests the generator of src/wire/generated/ with kinds of fields that proto/ does not use yet. */

import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import protobuf from "protobufjs";
import { expect, onTestFinished, test } from "vitest";
import { printCodecs } from "../../proto/generator/codecs.ts";
import { printTags } from "../../proto/generator/declarations.ts";
import { loadSchema } from "../../proto/generator/schema.ts";

const HEAD = 'syntax = "proto3"; package balsa.v1;';

async function generate(schema: string) {
  const dir = mkdtempSync(join(tmpdir(), "balsa-generator-"));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  for (const name of ["balsa/v1", "generated"]) mkdirSync(join(dir, name), { recursive: true });
  writeFileSync(join(dir, "balsa/v1/a.proto"), HEAD + schema);
  for (const name of ["codec.ts", "message-reader.ts"]) {
    symlinkSync(join(import.meta.dirname, "../../src/wire", name), join(dir, name));
  }
  writeFileSync(join(dir, "generated/tags.ts"), printTags(loadSchema(dir)));
  writeFileSync(join(dir, "generated/codecs.ts"), printCodecs(loadSchema(dir)));
  return import(join(dir, "generated/codecs.ts"));
}

const VALUES = {
  bool: true,
  uint32: 7,
  uint64: 2 ** 40,
  fixed32: 9,
  string: "é",
  bytes: Buffer.of(1, 2),
};

test.each(Object.entries(VALUES))(
  "a nested %s field is encoded the same way as by protobufjs, whether or not it is set",
  async (type, value) => {
    const schema = `
      message Inner { ${type} plain = 1; optional ${type} maybe = 2; repeated ${type} list = 3; }
      message Outer { Inner inner = 1; }`;
    const { OuterCodec } = await generate(schema);
    const stock = (protobuf.parse(HEAD + schema).root.resolveAll() as protobuf.Root).lookupType(
      "Outer",
    );
    const unset = { plain: value, maybe: undefined, list: [] };
    for (const inner of [unset, { plain: value, maybe: value, list: [value, value] }]) {
      const bytes = OuterCodec.encode({ inner });
      expect(bytes).toEqual(Buffer.from(stock.encode({ inner }).finish()));
      expect(OuterCodec.decode(bytes)).toEqual({ inner });
    }
  },
);

test("a field named kind is rejected if a oneof's discriminant would overwrite it", async () => {
  const schema =
    "message ARequest { string kind = 1; } message B { oneof body { ARequest a = 1; } }";
  await expect(generate(schema)).rejects.toThrow("ARequest.kind would be overwritten");
});
