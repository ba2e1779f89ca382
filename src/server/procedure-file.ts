/**
 * A node's procedure module: its code as it was when the node loaded it, its version, and
 * reloading.
 */

import { hash } from "node:crypto";
import { readFile } from "node:fs/promises";
import { resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";
import {
  hashOfFile,
  NO_PROCEDURES,
  type ProcedureCode,
} from "../engine/shared/ipc/procedure-code.ts";
import { checkProcedures } from "../engine/supervisor/children/procedure-check.ts";
import { type Problem, problem } from "../model/problems.ts";
import type { Logger } from "../ports/environment.ts";
import type { NodeEvent } from "./logging/log-line.ts";

/**
 * How often a watched module is compared with its files, and how often a broken module is imported
 * again.
 */
const WATCH_MS = 250;
const RETRY_MS = 1_000;
const RETRY_MS_MAX = 8_000;
const VERSION_DIGITS = 12;

export class ProcedureFile {
  readonly #node: number;
  readonly #path: string;
  readonly #logger: Logger;
  #code: ProcedureCode = { kind: "missing", reason: NO_PROCEDURES };
  #version: string | null = null;
  /** Why the last attempt to import the module failed, or null if it succeeded. */
  #error: string | null = null;
  /** Why a writer could not import the recorded code, or null once that works again. */
  #writerError: string | null = null;
  #isClosed = false;

  constructor(node: number, path: string, logger: Logger) {
    this.#node = node;
    this.#path = resolve(path);
    this.#logger = logger;
  }

  get code(): ProcedureCode {
    return this.#code;
  }

  /**
   * A hash of the module and all the files that it imports, or null if it has never been loaded.
   */
  get version(): string | null {
    return this.#version;
  }

  /**
   * Imports the module, and keeps the previous code if that fails.
   * @returns whether the code has changed
   */
  async load(): Promise<boolean> {
    const url = pathToFileURL(this.#path).href;
    const code = await checkProcedures({ kind: "unread", url }, this.#logger);
    if (code.kind === "missing") {
      const error = `node ${this.#node} cannot load its procedures from ${this.#path}: ${code.reason}`;
      if (error !== this.#error) this.#logger.error({}, error);
      this.#error = error;
      if (this.#version === null) this.#code = { kind: "missing", reason: error };
      return false;
    }
    // Paths and native addons are left out, because they differ between machines.
    const required = requiredOf(code).filter(([path]) => !path.endsWith(".node"));
    const hashes = [
      ...filesOf(code).map(([, source]) => hash("sha256", source)),
      ...required.map(([, digest]) => digest),
    ];
    this.#version = hash("sha256", hashes.sort().join()).slice(0, VERSION_DIGITS);
    this.#code = code;
    this.#error = null;
    this.#writerError = null;
    const event: NodeEvent = { event: "procedures", version: this.#version };
    this.#logger.info({ ...event, path: this.#path, files: hashes.length }, "procedures loaded");
    return true;
  }

  writerFailed(reason: string): void {
    this.#writerError = `node ${this.#node} cannot load its procedures again: ${reason}`;
    this.#logger.error({}, this.#writerError);
  }

  /**
   * Calls `reload` whenever the writer needs to be replaced, until `close` is called: when a failed
   * import works again, and, if `isWatched`, when a file outside node_modules has changed.
   */
  async maintain(isWatched: boolean, reload: () => void): Promise<void> {
    for (let retryMs = RETRY_MS; !this.#isClosed; ) {
      const isHealthy = isWatched && this.#error === null && this.#writerError === null;
      await sleep(isHealthy ? WATCH_MS : retryMs, undefined, { ref: false });
      if (this.#isClosed) return;
      const isStale = isWatched && (this.problems().length > 0 || (await this.#hasChanged()));
      if ((await (isStale ? this.load() : this.#hasRecovered())) && !this.#isClosed) reload();
      retryMs = this.#writerError === null ? RETRY_MS : Math.min(2 * retryMs, RETRY_MS_MAX);
    }
  }

  /**
   * Retries a writer's failed import in a separate process, so that other writes are not disturbed.
   */
  async #hasRecovered(): Promise<boolean> {
    if (this.#writerError === null) return false;
    if ((await checkProcedures(this.#code, this.#logger)).kind === "missing") return false;
    this.#writerError = null;
    return true;
  }

  async #hasChanged(): Promise<boolean> {
    for (const [url, source] of filesOf(this.#code)) {
      if (url.includes("/node_modules/")) continue;
      const bytes = await readFile(new URL(url)).catch(() => undefined);
      if (bytes === undefined || new TextDecoder().decode(bytes) !== source) return true;
    }
    return requiredOf(this.#code).some(
      ([path, digest]) => !path.includes("/node_modules/") && hashOfFile(path) !== digest,
    );
  }

  close(): void {
    this.#isClosed = true;
  }

  problems(): Problem[] {
    if (this.#writerError !== null) {
      const advice = "restore the files, or restart the node to load the current ones";
      return [problem("PROCEDURES_NOT_LOADED", this.#writerError, advice)];
    }
    if (this.#error === null) return [];
    return [problem("PROCEDURES_NOT_LOADED", this.#error, "fix the module, and restart the node")];
  }
}

function requiredOf(code: ProcedureCode) {
  return code.kind === "recorded" ? code.required.hashes : [];
}

function filesOf(code: ProcedureCode): (readonly [url: string, source: string])[] {
  if (code.kind !== "recorded") return [];
  return code.recording.flatMap(([url, { source }]) =>
    source === undefined ? [] : [[url, source]],
  );
}
