/**
 * The cluster's settings on the writer's connection, and this program's engine version.
 *
 * Some settings are pragmas that SQLite changes only between transactions. They are set before the transaction that stores them.
 */

import { createRequire } from "node:module";
import { crc32 } from "node:zlib";
import type { Database } from "better-sqlite3";
import { BalsaError, type Failure } from "../../model/errors.ts";
import {
  type ClusterSettings,
  DEFAULT_SETTINGS,
  isSwitch,
  otherEngineText,
  type Setting,
  SWITCHES,
  type SwitchName,
  withSetting,
} from "../../model/settings.ts";
import { invariant } from "../../std/invariant.ts";
import { EngineFault, toStatementFailure } from "../engine-fault.ts";

/** The version of Balsa's executor. CONTRIBUTING.md says when to raise it. */
const ENGINE = 1;

/**
 * Identifies how this program applies log entries, such as `better-sqlite3 12.6.2, executor 1`. The version of better-sqlite3
 * determines SQLite's version and build options. Nodes with the same value get the same results; others may not, so only nodes
 * with the cluster's value execute (docs/decisions/settings-and-upgrades.md).
 */
export function ownEngineVersion(): string {
  const manifest: unknown = createRequire(import.meta.url)("better-sqlite3/package.json");
  const { version } = manifest as { readonly version: string };
  return `better-sqlite3 ${version}, executor ${ENGINE}`;
}

export class ActiveSettings {
  readonly #database: Database;
  #stored: ClusterSettings = DEFAULT_SETTINGS;
  #current: ClusterSettings = DEFAULT_SETTINGS;
  #isSuspended = false;
  #epoch = 0;

  constructor(database: Database) {
    this.#database = database;
  }

  /** Foreign keys are off for the current request, whatever the cluster's setting. */
  get areKeysSuspended(): boolean {
    return this.#isSuspended;
  }

  /** Changes with each pragma after which SQLite compiles statements differently. */
  get epoch(): number {
    return this.#epoch;
  }

  /** Turns foreign keys off for the next transaction. Call `resumeKeys` after it. */
  suspendKeys(): void {
    invariant(!this.#database.inTransaction, "foreign keys are turned off between transactions");
    this.#isSuspended = true;
    this.#epoch += 1;
    this.#database.pragma("foreign_keys = OFF");
  }

  /** After each transaction. */
  resumeKeys(): void {
    if (!this.#isSuspended) return;
    this.#isSuspended = false;
    this.#applyPragma("foreign_keys");
  }

  /** Settings as of the last COMMIT. */
  get stored(): ClusterSettings {
    return this.#stored;
  }

  /** Settings in the open transaction. */
  get current(): ClusterSettings {
    return this.#current;
  }

  /** Why a node with the engine version `own` must not execute; null if it may. It still applies the entries of others. */
  otherEngine(own: string): Failure | null {
    const { engineVersion: cluster } = this.#current;
    if (own === "" || cluster === "" || own === cluster) return null;
    return toStatementFailure(new BalsaError("NO_LEADER", otherEngineText(own, cluster)), 0);
  }

  /** The setting has this value already. */
  has(setting: Setting): boolean {
    const next = withSetting(this.#current, setting);
    return typeof next !== "string" && encodeSettings(next) === encodeSettings(this.#current);
  }

  /** @param text the stored settings; null: none were ever set */
  load(text: string | null): void {
    this.#stored = text === null ? DEFAULT_SETTINGS : decodeSettings(text);
    this.#current = this.#stored;
    for (const name of Object.keys(SWITCHES) as SwitchName[]) this.#applyPragma(name);
  }

  /** Changes a setting; the next COMMIT must store it. @returns why that is not possible; null: it is done */
  set(setting: Setting): string | null {
    const next = withSetting(this.#current, setting);
    if (typeof next === "string") return next;
    this.#current = next;
    if (isSwitch(setting.name)) this.#applyPragma(setting.name);
    return null;
  }

  /** The settings that the next COMMIT must store; null if they are unchanged. */
  unsaved(): string | null {
    return this.#current === this.#stored ? null : encodeSettings(this.#current);
  }

  committed(): void {
    this.#stored = this.#current;
  }

  #applyPragma(name: SwitchName): void {
    // Inside a transaction, SQLite ignores `PRAGMA foreign_keys` without an error.
    invariant(!this.#database.inTransaction, "a switch changes between transactions");
    this.#epoch += 1;
    const isOn = this.#current[SWITCHES[name]];
    this.#database.pragma(`${name} = ${isOn ? "ON" : "OFF"}`);
    const found = this.#database.pragma(name, { simple: true });
    invariant(found === (isOn ? 1n : 0n), `PRAGMA ${name} takes effect`);
  }
}

export function encodeSettings(settings: ClusterSettings): string {
  return JSON.stringify(settings);
}

/** Settings that are missing have their defaults. @throws EngineFault */
export function decodeSettings(text: string): ClusterSettings {
  try {
    const found = JSON.parse(text) as Partial<ClusterSettings>;
    return { ...DEFAULT_SETTINGS, ...found };
  } catch (error) {
    throw new EngineFault(`balsa_meta: settings that cannot be read: ${text}`, { cause: error });
  }
}

/** Digest of the log entry that changes a setting. */
export function digestOfSetting({ name, value }: Setting): number {
  return crc32(`${name} = ${value}`);
}
