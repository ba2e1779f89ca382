/**
 * Prints the declarations that need no codec: message types, tags, enum values and the tables of
 * gRPC methods.
 */

import protobuf from "protobufjs";
import {
  constantCase,
  isInlined,
  mayBeUndefined,
  nameOf,
  oneofOf,
  type Schema,
  tagOf,
  typeNameOf,
  valuesOf,
} from "./schema.ts";

const SCALARS: { readonly [type: string]: string } = {
  bool: "boolean",
  bytes: "Uint8Array",
  fixed32: "number",
  double: "number",
  int64: "number | bigint",
  string: "string",
  uint32: "number",
  uint64: "number",
};

export function printMessages({ enums, generated }: Schema): string {
  const unions = enums.map((type) => {
    const values = valuesOf(type).flatMap((value) => (value === null ? [] : `"${value}"`));
    return `${docOf(type, "")}export type ${typeNameOf(type)} = ${values.join(" | ")};\n`;
  });
  return [...unions, ...generated.map(printInterface)].join("\n");
}

function printInterface(type: protobuf.Type): string {
  const fields = type.fieldsArray.filter((field) => oneofOf(field) === null);
  const properties = fields.map((field) => {
    const typed = mayBeUndefined(field) ? `?: ${typeOf(field)} | undefined` : `: ${typeOf(field)}`;
    return `${docOf(field, "  ")}  readonly ${field.name}${typed};\n`;
  });
  const oneofs = type.oneofsArray.filter(({ fieldsArray }) => fieldsArray.some(oneofOf));
  const unions = oneofs.map(({ name, fieldsArray }) => {
    return `  readonly ${name}:${fieldsArray.map((each) => `\n    | ${memberOf(each)}`).join("")};\n`;
  });
  const body = [...properties, ...unions].join("");
  return `${docOf(type, "")}export interface ${typeNameOf(type)} {${body && "\n"}${body}}\n`;
}

function memberOf(field: protobuf.Field): string {
  const kind = `readonly kind: "${field.name}"`;
  if (isInlined(field)) return `({ ${kind} } & ${typeOf(field)})`;
  return `{ ${kind}; readonly ${field.name}: ${typeOf(field)} }`;
}

function typeOf(field: protobuf.Field): string {
  const element =
    field.resolvedType === null ? SCALARS[field.type] : typeNameOf(field.resolvedType);
  if (element === undefined) throw new Error(`${field.fullName}: ${field.type} is not supported`);
  if (field.map) return `{ readonly [key: string]: ${element} }`;
  if (!field.repeated) return element;
  return element.includes("|") ? `readonly (${element})[]` : `readonly ${element}[]`;
}

function docOf({ comment }: protobuf.ReflectionObject, indent: string): string {
  return comment ? `${indent}/** ${comment.replaceAll("\n", " ")} */\n` : "";
}

export function printTags({ messages, enums }: Schema): string {
  const tags = messages.flatMap(({ name, fieldsArray }) => {
    const entries = fieldsArray.map((field) => `${field.name}: ${tagOf(field)}`);
    const own = `export const ${constantCase(name)} = { ${entries.join(", ")} } as const;\n`;
    const maps = fieldsArray.filter((field) => field instanceof protobuf.MapField);
    return entries.length === 0 ? [] : [own, ...maps.map((map) => printEntryTags(name, map))];
  });
  const values = enums.map((type) => {
    const names = valuesOf(type).map((value) => JSON.stringify(value));
    return `export const ${constantCase(nameOf(type))}_VALUES = [${names.join(", ")}] as const;\n`;
  });
  return [
    `// The tag of each field: its number × 8 + its wire type.\n${tags.join("")}`,
    `// The values of each enum, indexed by number.\n${values.join("")}`,
  ].join("\n");
}

/** A map is encoded as a repeated message with the fields `key` and `value`. */
function printEntryTags(message: string, map: protobuf.MapField): string {
  const key = tagOf(new protobuf.Field("key", 1, map.keyType));
  const value = tagOf(new protobuf.Field("value", 2, map.type));
  const name = `${constantCase(message)}_${constantCase(map.name)}_ENTRY`;
  return `export const ${name} = { key: ${key}, value: ${value} } as const;\n`;
}

export function printMethods({ services }: Schema): string {
  const tables = services.map((service) => {
    const methods = service.methodsArray.map((method) => {
      const { name, requestType, responseType, requestStream, responseStream } = method;
      return `${docOf(method, "  ")}  ${name.replace(/^./, (first) => first.toLowerCase())}: {
    path: "/${service.fullName.slice(1)}/${name}",
    requestStream: ${requestStream === true},
    responseStream: ${responseStream === true},
    request: codecs.${requestType}Codec,
    response: codecs.${responseType}Codec,
  },\n`;
    });
    return `export const ${constantCase(service.name)}_METHODS = {\n${methods.join("")}} as const;\n`;
  });
  return ['import * as codecs from "./codecs.ts";\n', ...tables].join("\n");
}
