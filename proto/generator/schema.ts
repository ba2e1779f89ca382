/**
 * Loads the schema, and defines how its messages, fields and enums are represented in TypeScript.
 */

import { readdirSync } from "node:fs";
import { join } from "node:path";
import protobuf from "protobufjs";

export interface Schema {
  /** All messages. */
  readonly messages: readonly protobuf.Type[];
  /** The messages that get a type and a codec. */
  readonly generated: readonly protobuf.Type[];
  readonly enums: readonly protobuf.Enum[];
  readonly services: readonly protobuf.Service[];
}

/**
 * Messages that get only tags, because their codecs are hand-written
 * (docs/decisions/network.md#wire-code).
 */
const HAND_WRITTEN: ReadonlySet<string> = new Set([
  "Value",
  "Statement",
  "Batch",
  "Row",
  "RowChunk",
  "StatementResult",
  "BatchResult",
  "StoredAnswers",
  "ProcedureCall",
  "ProcedureValue",
  "ProcedureList",
  "ProcedureObject",
  "ProcedureProperty",
]);

/**
 * Reads balsa/v1/*.proto below `directory`. Lazy fields become `bytes`, which have the same wire
 * format.
 */
export function loadSchema(directory: string): Schema {
  const root = new protobuf.Root();
  root.resolvePath = (_origin, target) => join(directory, target);
  const files = readdirSync(join(directory, "balsa/v1")).filter((name) => name.endsWith(".proto"));
  const options = { alternateCommentMode: true, preferTrailingComment: true };
  root.loadSync(
    files.sort().map((name) => `balsa/v1/${name}`),
    options,
  );
  const all = descendants(root);
  const messages = all.filter((each) => each instanceof protobuf.Type);
  for (const field of messages.flatMap(({ fieldsArray }) => fieldsArray).filter(isLazy)) {
    field.comment = `Encoded balsa.v1.${field.type}${field.comment ? `: ${field.comment}` : ""}`;
    Object.assign(field, { type: "bytes", bytes: true, resolved: false, resolvedType: null });
  }
  root.resolveAll();
  for (const field of messages.flatMap(({ fieldsArray }) => fieldsArray)) {
    const { resolvedType: type } = field;
    if (oneofOf(field) && isInlined(field) && type instanceof protobuf.Type && type.get("kind")) {
      throw new Error(
        `${type.name}.kind would be overwritten in ${field.fullName}: choose another name`,
      );
    }
  }
  return {
    messages,
    generated: messages.filter(({ name }) => !HAND_WRITTEN.has(name)),
    enums: all.filter((each) => each instanceof protobuf.Enum),
    services: all.filter((each) => each instanceof protobuf.Service),
  };
}

function descendants(parent: protobuf.ReflectionObject): protobuf.ReflectionObject[] {
  const { nestedArray = [] } = parent as Partial<protobuf.Namespace>;
  return nestedArray.flatMap((child) => [child, ...descendants(child)]);
}

/** The name in TypeScript. A nested declaration is prefixed with its message: `FindingKind`. */
export function nameOf({ name, parent }: protobuf.ReflectionObject): string {
  return parent instanceof protobuf.Type ? `${parent.name}${name}` : name;
}

/** Declarations whose names clash with hand-written types in src/model or src/ports. */
const SHADOWED: ReadonlySet<string> = new Set([
  "ConnectionState",
  "Consistency",
  "Failure",
  "OnError",
  "Outcome",
  "SnapshotManifest",
]);

/** The name of the generated type: `WireFailure` is the wire form of `Failure`. */
export function typeNameOf(type: protobuf.ReflectionObject): string {
  const name = nameOf(type);
  return SHADOWED.has(name) ? `Wire${name}` : name;
}

export function isLazy(field: protobuf.Field): boolean {
  return field.options?.["lazy"] === true;
}

export function isDeclaredOptional(field: protobuf.Field): boolean {
  return field.options?.["proto3_optional"] === true;
}

/** Whether the field is `undefined` when it is absent. An absent lazy field is empty instead. */
export function mayBeUndefined(field: protobuf.Field): boolean {
  if (field.repeated || field.map || isLazy(field)) return false;
  return isDeclaredOptional(field) || field.resolvedType instanceof protobuf.Type;
}

/** Returns the name of the `oneof` that contains the field, or null if there is none. */
export function oneofOf(field: protobuf.Field): string | null {
  return isDeclaredOptional(field) ? null : (field.partOf?.name ?? null);
}

/**
 * Whether the fields of a `oneof` member are inlined next to its `kind`, as in
 * `{ kind: "fetch", chunks }`. Other members are nested under their own property, as in
 * `{ kind: "ping", ping }`.
 */
export function isInlined(member: protobuf.Field): boolean {
  return /(Request|Response|Action)$/.test(member.type);
}

/**
 * Returns an enum's values in camel case without the prefix, indexed by number. UNSPECIFIED is
 * invalid and maps to null.
 */
export function valuesOf(type: protobuf.Enum): (string | null)[] {
  const prefix = `${constantCase(type.name)}_`;
  const names = Array.from<string | null>({ length: Math.max(...Object.values(type.values)) + 1 });
  for (const [value, number] of Object.entries(type.values)) {
    const name = protobuf.util.camelCase(value.slice(prefix.length).toLowerCase());
    names[number] = name === "unspecified" ? null : name;
  }
  return names.map((name) => name ?? null);
}

/** A field's tag: its number and wire type. */
export function tagOf(field: protobuf.Field): number {
  const wireTypes: { readonly [type: string]: number } = protobuf.types.basic;
  const type = field.resolvedType instanceof protobuf.Enum ? "int32" : field.type;
  return field.id * 8 + (field.map ? 2 : (wireTypes[type] ?? 2));
}

export function constantCase(name: string): string {
  return name.replaceAll(/(?<=.)[A-Z]/g, "_$&").toUpperCase();
}
