/**
 * Loads a second copy of grpc-js that uses the real timers. grpc-js calls the global timers, so
 * with fake timers it could neither connect nor detect failures. See
 * docs/decisions/clients.md#fake-timers.
 */

import { readFileSync } from "node:fs";
// A named import would collide with the declaration in a bundle's banner.
import modules from "node:module";
import { compileFunction } from "node:vm";
import { CallCredentials, ChannelCredentials, Client, experimental, Metadata } from "@grpc/grpc-js";
import {
  clearTimeout,
  mayBeFaked,
  setImmediate,
  setInterval,
  setTimeout,
} from "../../std/timers.ts";

const STANDARD = { CallCredentials, ChannelCredentials, Client, experimental };
const TIMERS = { setTimeout, setInterval, setImmediate, clearTimeout, clearInterval: clearTimeout };

let copy: typeof STANDARD | undefined;

/** Returns the gRPC classes to use for a new channel. */
export function grpcClasses(): typeof STANDARD {
  if (!mayBeFaked()) return STANDARD;
  try {
    const index = modules.createRequire(import.meta.url).resolve("@grpc/grpc-js");
    copy ??= load(index, new Map()) as typeof STANDARD;
  } catch {
    // In a bundle, the files of grpc-js are not available.
    copy = STANDARD;
  }
  return copy;
}

/** Loads a CommonJS file and the files that it requires. The code runs outside jest's sandbox. */
function load(path: string, loaded: Map<string, object>): object {
  const known = loaded.get(path);
  if (known !== undefined) return known;
  const exports = {};
  loaded.set(path, exports);
  const standard = modules.createRequire(path);
  const require = (name: string): unknown => {
    // Callers pass instances of the standard Metadata class to both copies.
    if (name === "./metadata") return { Metadata };
    const isOwn = name.startsWith(".") && !name.endsWith(".json");
    return isOwn ? load(standard.resolve(name), loaded) : standard(name);
  };
  const scope = { exports, require, ...TIMERS };
  const run = compileFunction(readFileSync(path, "utf8"), Object.keys(scope), { filename: path });
  run(...Object.values(scope));
  return exports;
}
