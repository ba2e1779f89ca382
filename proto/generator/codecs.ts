/**
 * Prints the codecs. protobufjs generates each encoder and decoder; this file adapts their source
 * text to the message types in declarations.ts. If an adaptation no longer matches after a
 * protobufjs update, code generation fails.
 */

import protobuf from "protobufjs";
import {
  constantCase,
  isDeclaredOptional,
  isInlined,
  isLazy,
  mayBeUndefined,
  nameOf,
  oneofOf,
  type Schema,
  tagOf,
  typeNameOf,
  valuesOf,
} from "./schema.ts";

/**
 * The value that each of these enums uses for an unknown number. All other enums reject unknown
 * numbers as malformed.
 */
const FALLBACKS: { readonly [name: string]: string } = {
  Outcome: "unknown",
  LogEntryKind: "unknown",
};

/**
 * The maximum length of each list that a client can send. Decoded, an item can take fifty times its
 * size on the wire.
 */
export const LIST_LENGTHS_MAX: { readonly [field: string]: number } = {
  "ChangeMembersRequest.steps": 1_000,
  "ClientFrame.requests": 100_000,
  "Image.holders": 1_000,
  "Move.tokens": 1_000,
  "Replay.stepRowids": 1_000,
  "Replay.stepTimesMs": 1_000_000,
  "UploadRequest.offsets": 100_000,
  "VouchRequest.ids": 1_000,
  "Watch.tables": 10_000,
};

const DEFAULTS: { readonly [type: string]: string } = {
  bool: "false",
  bytes: "NO_BYTES",
  string: '""',
};

const PRELUDE = `// @ts-nocheck: protobufjs generates JavaScript. The exports have types.
import { checkListLength, Codec, missing, NO_BYTES, unknownValue } from "../codec.ts";
import { malformed } from "../message-reader.ts";
import type * as messages from "./messages.ts";
import * as tags from "./tags.ts";

// Replacements for the names that protobufjs provides to its generated code.
const RangeError = () => malformed("a field is longer than its message");
const Error = malformed;
const Reader = { recursionLimit: 100 };
const util = { recursionLimit: 100, emptyObject: {}, makeProp() {} };
`;

export function printCodecs({ generated }: Schema): string {
  const codecs = generated.map((type) => {
    const { name } = type;
    const codec = `export const ${name}Codec: Codec<messages.${typeNameOf(type)}> = new Codec(${name}$encode, ${name}$decode);`;
    return `${codec}\n${indent(encoderOf(type))}\n${indent(decoderOf(type))}\n`;
  });
  return [PRELUDE, ...codecs].join("\n");
}

/** The source text of a generated function. */
class Source {
  text: string;

  constructor(generated: { toString(): string }) {
    this.text = generated.toString().replaceAll("\n  ", "\n");
  }

  replace(search: string, replacement: string): void {
    if (!this.text.includes(search)) throw new Error(`cannot find ${search} in ${this.text}`);
    this.text = this.text.replaceAll(search, () => replacement);
  }
}

function encoderOf(type: protobuf.Type): string {
  const source = new Source(protobuf.encoder(type));
  source.replace("if(!w)\nw=Writer.create()\n", "");
  for (const [index, field] of type.fieldsArray.entries()) {
    const { name, resolvedType, repeated, map } = field;
    const value = accessOf(field);
    if (!repeated && !map) {
      const isSet = `if(m.${name}!=null&&Object.hasOwnProperty.call(m,"${name}"))`;
      source.replace(isSet, `if(${isWritten(field)})`);
    }
    if (resolvedType instanceof protobuf.Enum) {
      source.replace(`.int32(m.${name})`, `.uint32(${tableOf(resolvedType)}.indexOf(${value}))`);
    } else if (resolvedType instanceof protobuf.Type) {
      const at = repeated ? "[i]" : "";
      const writer = `w.uint32(${tagOf(field)})`;
      // Knowing the payload size in advance saves the writer from moving a large message to insert
      // its length.
      const payloads = resolvedType.fieldsArray.filter((each) => {
        return each.bytes && !each.repeated && !oneofOf(each) && !mayBeUndefined(each);
      });
      const atLeast = payloads.map((each) => `${value}${at}.${each.name}.length`).join("+");
      source.replace(
        `types[${index}].encode(m.${name}${at},${writer}.fork()`,
        `${resolvedType.name}$encode(${value}${at},${writer}.fork(${atLeast})`,
      );
    } else if (oneofOf(field) !== null) source.replace(`(m.${name})`, `(${value})`);
  }
  return source.text;
}

/** The condition for writing a field. As proto3 specifies, default values are left out. */
function isWritten(field: protobuf.Field): string {
  const oneof = oneofOf(field);
  const value = accessOf(field);
  if (oneof !== null) return `m.${oneof}.kind==="${field.name}"`;
  if (mayBeUndefined(field)) return `${value}!==undefined`;
  if (isLazy(field) && !isDeclaredOptional(field)) return "true";
  if (field.resolvedType !== null) return `${value}!==${defaultOf(field)}`;
  return field.bytes ? `${value}.length>0` : value;
}

function decoderOf(type: protobuf.Type): string {
  const source = new Source(protobuf.decoder(type));
  source.replace("if(!(r instanceof Reader))\nr=Reader.create(r)\n", "");
  // Use a plain object with all fields set, so that it can be spread and all messages of a type
  // share one V8 shape.
  const properties = type.fieldsArray.map((field) => {
    return `${oneofOf(field) ?? field.name}:${defaultOf(field)}`;
  });
  source.replace("m=new this.ctor", `m={${[...new Set(properties)].join(",")}}`);
  // protobufjs ignores the wire type of a known field, and would misread its bytes.
  source.replace("var t=r.uint32()\nif(t===e)\nbreak\nswitch(t>>>3){", "var t=r.tag()\nswitch(t){");
  const required = new Set<string>();
  for (const [index, field] of type.fieldsArray.entries()) {
    const isPackable = field.repeated && tagOf(field) % 8 !== 2;
    const packed = isPackable ? `case ${field.id * 8 + 2}:` : "";
    source.replace(`\ncase ${field.id}: {`, `\n${packed}case ${tagOf(field)}:{`);
    adaptValue(source, field, index);
    const name = `${type.name}.${field.name}`;
    if (name in LIST_LENGTHS_MAX) {
      const check = `checkListLength(m.${field.name},${LIST_LENGTHS_MAX[name]},"${name}")`;
      source.replace(`m.${field.name}.push(`, `${check}.push(`);
    }
    const isRequired = defaultOf(field) === "undefined" && !mayBeUndefined(field);
    if (isRequired || oneofOf(field) !== null) required.add(oneofOf(field) ?? field.name);
  }
  const checks = [...required].map((name) => {
    return `if(m.${name}===undefined)\nthrow missing("${type.name}.${name}")\n`;
  });
  source.replace("\nreturn m\n", `\n${checks.join("")}return m\n`);
  return source.text;
}

/** Decodes an enum as a string, and a `oneof` as a discriminated union. */
function adaptValue(source: Source, field: protobuf.Field, index: number): void {
  const { name, resolvedType } = field;
  let read = `r.${field.type}()`;
  if (resolvedType instanceof protobuf.Enum) {
    const fallback = FALLBACKS[nameOf(resolvedType)];
    const otherwise = fallback ? `"${fallback}"` : `unknownValue("${nameOf(resolvedType)}")`;
    read = `${tableOf(resolvedType)}[r.uint64()]??${otherwise}`;
    source.replace(`m.${name}=r.int32()`, `m.${name}=${read}`);
  } else if (resolvedType instanceof protobuf.Type) {
    read = `${resolvedType.name}$decode(r,r.uint64(),undefined,n+1)`;
    source.replace(`types[${index}].decode(r,r.uint32(),undefined,n+1)`, read);
  }
  const oneof = oneofOf(field);
  if (oneof === null) return;
  const member = isInlined(field)
    ? `${read}\nm.${oneof}.kind="${name}"`
    : `{kind:"${name}",${name}:${read}}`;
  source.replace(`m.${name}=${read}`, `m.${oneof}=${member}`);
}

/** The expression for a field's value in the message `m`. */
function accessOf(field: protobuf.Field): string {
  const oneof = oneofOf(field);
  if (oneof === null) return `m.${field.name}`;
  return isInlined(field) ? `m.${oneof}` : `m.${oneof}.${field.name}`;
}

/** The expression for the value of an absent field. */
function defaultOf(field: protobuf.Field): string {
  if (field.map) return "{}";
  if (field.repeated) return "[]";
  if (mayBeUndefined(field) || oneofOf(field) !== null) return "undefined";
  if (!(field.resolvedType instanceof protobuf.Enum)) return DEFAULTS[field.type] ?? "0";
  const [zero] = valuesOf(field.resolvedType);
  return zero ? `"${zero}"` : "undefined";
}

function tableOf(type: protobuf.Enum): string {
  return `tags.${constantCase(nameOf(type))}_VALUES`;
}

function indent(source: string): string {
  let depth = 0;
  let isBranch = false;
  const lines = source.split("\n").map((line) => {
    if (line.startsWith("}")) depth -= 1;
    const indented = "  ".repeat(depth + (isBranch ? 1 : 0)) + line;
    if (line.endsWith("{")) depth += 1;
    isBranch = /^(if|for|while|\}else)\b/.test(line) && /(\)|else)$/.test(line);
    return indented;
  });
  return lines.join("\n");
}
