/**
 * Helpers for starting toy child processes and building their jobs. They are also used outside the
 * test runner.
 */

import { fileURLToPath } from "node:url";
import type { ExecuteJob } from "../../../src/ports/engine.ts";
import type { Logger } from "../../../src/ports/environment.ts";
import type { Entry } from "../../../src/raft/entry.ts";
import { bundled } from "../../support/clusters/bundle.ts";
import { writeSeed } from "../../support/runner/random.ts";

export const SILENT: Logger = { debug() {}, info() {}, warn() {}, error() {} };

export const TOY = [
  process.execPath,
  fileURLToPath(bundled("test/engine/support/toy-child.mjs")),
] as const;

export function job(id: number, batch: string | Uint8Array): ExecuteJob {
  return {
    id,
    action: { kind: "batch", batch: Buffer.from(batch) },
    session: 0,
    sequence: 0,
    acknowledgedThrough: 0,
    user: "",
    timeMs: 0,
    seed: writeSeed(0),
  };
}

export function command(index: number, sql: string, term = 1): Entry {
  return { index, term, kind: "command", payload: Buffer.from(sql) };
}
