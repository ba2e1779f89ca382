/** A node's procedure module: its code as it was when the node loaded it, its version, and reloading during development. */

import { hash } from "node:crypto";
import { readFile } from "node:fs/promises";
import { resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";
import { checkProcedures } from "../engine/procedure/procedure-check.ts";
import { NO_PROCEDURES, type ProcedureCode } from "../engine/procedure/procedure-module.ts";
import { type Problem, problem } from "../model/problems.ts";
import type { Logger } from "../ports/environment.ts";
import type { NodeEvent } from "./logging/log-line.ts";

/** How often a watched module is compared with its files, and how often a broken module is imported again. */
const WATCH_MS = 250;
const RETRY_MS = 1_000;
const VERSION_DIGITS = 12;

export class ProcedureFile {
  readonly #node: number;
  readonly #path: string;
  readonly #logger: Logger;
  #code: ProcedureCode = { kind: "missing", reason: NO_PROCEDURES };
  #version: string | null = null;
  /** Why the last attempt to import the module failed, or null if it succeeded. */
  #error: string | null = null;
  #isClosed = false;

  constructor(node: number, path: string, logger: Logger) {
    this.#node = node;
    this.#path = resolve(path);
    this.#logger = logger;
  }

  get code(): ProcedureCode {
    return this.#code;
  }

  /** A hash of the module and all the files that it imports, or null if it has never been loaded. */
  get version(): string | null {
    return this.#version;
  }

  /** Imports the module, and keeps the previous code if that fails. @returns whether the code has changed */
  async load(): Promise<boolean> {
    const code = await checkProcedures(pathToFileURL(this.#path).href, this.#logger);
    if (code.kind === "missing") {
      const error = `node ${this.#node} cannot load its procedures from ${this.#path}: ${code.reason}`;
      if (error !== this.#error) this.#logger.error({}, error);
      this.#error = error;
      if (this.#version === null) this.#code = { kind: "missing", reason: error };
      return false;
    }
    // Paths are left out, because they differ between machines.
    const hashes = filesOf(code).map(([, source]) => hash("sha256", source));
    this.#version = hash("sha256", hashes.sort().join()).slice(0, VERSION_DIGITS);
    this.#code = code;
    this.#error = null;
    const event: NodeEvent = { event: "procedures", version: this.#version };
    this.#logger.info({ ...event, path: this.#path, files: hashes.length }, "procedures loaded");
    return true;
  }

  /** Reloads the module whenever one of its files outside node_modules changes, until `close` is called. */
  async watch(reloaded: () => void): Promise<void> {
    while (!this.#isClosed) {
      await sleep(this.#error === null ? WATCH_MS : RETRY_MS, undefined, { ref: false });
      if (this.#isClosed || (this.#error === null && !(await this.#hasChanged()))) continue;
      if ((await this.load()) && !this.#isClosed) reloaded();
    }
  }

  async #hasChanged(): Promise<boolean> {
    for (const [url, source] of filesOf(this.#code)) {
      if (url.includes("/node_modules/")) continue;
      const bytes = await readFile(new URL(url)).catch(() => undefined);
      if (bytes === undefined || new TextDecoder().decode(bytes) !== source) return true;
    }
    return false;
  }

  close(): void {
    this.#isClosed = true;
  }

  problems(): Problem[] {
    if (this.#error === null) return [];
    return [problem("PROCEDURES_NOT_LOADED", this.#error, "fix the module, and restart the node")];
  }
}

function filesOf(code: ProcedureCode): (readonly [url: string, source: string])[] {
  if (code.kind === "missing") return [];
  return code.recording.flatMap(([url, { source }]) =>
    source === undefined ? [] : [[url, source]],
  );
}
