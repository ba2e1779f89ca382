/**
 * Loads the schema through protobufjs reflection, as an independent reference for Balsa's codecs.
 */

import { readdirSync } from "node:fs";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import protobuf from "protobufjs";

const PACKAGE = "balsa.v1";

/** The directory that imports are relative to. */
export const PROTO_DIRECTORY = join(dirname(fileURLToPath(import.meta.url)), "..", "..", "proto");

/** Paths of all .proto files, relative to PROTO_DIRECTORY. */
function protoFiles(): string[] {
  const directory = join("balsa", "v1");
  const names = readdirSync(join(PROTO_DIRECTORY, directory));
  return names
    .filter((name) => name.endsWith(".proto"))
    .sort()
    .map((name) => join(directory, name));
}

let loaded: protobuf.Root | null = null;

/** Loads and caches the entire balsa.v1 package. */
export function loadProto(): protobuf.Root {
  if (loaded !== null) return loaded;
  const root = new protobuf.Root();
  root.resolvePath = (_origin, target) =>
    target.startsWith(PROTO_DIRECTORY) ? target : join(PROTO_DIRECTORY, target);
  root.loadSync(protoFiles());
  root.resolveAll();
  loaded = root;
  return root;
}

/** Looks up a message type by its short name, for example `StatusResponse`. */
export function messageType(name: string): protobuf.Type {
  return loadProto().lookupType(`${PACKAGE}.${name}`);
}

/** Encodes a message from a plain object; missing fields are left out. */
export function encodeMessage(type: protobuf.Type, message: object): Uint8Array {
  return type.encode(type.fromObject(message)).finish();
}
