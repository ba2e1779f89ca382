/**
 * The code of the procedures, as a file worker records it and the node passes it to its writers.
 */

import { hash } from "node:crypto";
import { readFileSync } from "node:fs";

/** The result of one hook. A resolution has a `url`, and a loaded ES module has a `source`. */
export interface HookResult {
  readonly url?: string;
  readonly format?: string | null | undefined;
  readonly source?: string;
}

/** The results of all hooks. The key of a loaded file is its URL. */
export type ModuleRecording = readonly (readonly [key: string, result: HookResult])[];

export interface RequiredFiles {
  /** The path to which each request resolved, or null if it was not found. */
  readonly paths: readonly (readonly [request: string, path: string | null])[];
  readonly hashes: readonly (readonly [path: string, hash: string | null])[];
}

export interface RecordedCode {
  readonly kind: "recorded";
  readonly url: string;
  readonly recording: ModuleRecording;
  readonly required: RequiredFiles;
}

/**
 * The code that a node gives to its writers, a module that has yet to be recorded, or the reason
 * why there is no code.
 */
export type ProcedureCode =
  | RecordedCode
  | { readonly kind: "unread"; readonly url: string }
  | { readonly kind: "missing"; readonly reason: string };

export const NO_PROCEDURES = "the leader was started without --procedures";

/** Returns the hash of a file, or null if it cannot be read. */
export function hashOfFile(path: string): string | null {
  try {
    return hash("sha256", readFileSync(path));
  } catch {
    return null;
  }
}
