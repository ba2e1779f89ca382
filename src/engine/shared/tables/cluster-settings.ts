/**
 * Applies the cluster's settings to the writer's connection, and defines this build's engine
 * version.
 *
 * Some settings are pragmas that SQLite can change only between transactions, so they are applied
 * before they are stored.
 */

import { crc32 } from "node:zlib";
import type { Database } from "better-sqlite3";
import { BalsaError, type Failure } from "../../../model/errors.ts";
import {
  ALLOW_WRITABLE_SCHEMA,
  AUTO_ANALYZE,
  type ClusterSettings,
  DEFAULT_SETTINGS,
  isSwitch,
  otherEngineText,
  type Setting,
  SWITCHES,
  type SwitchName,
  withSetting,
} from "../../../model/settings.ts";
import { invariant } from "../../../std/invariant.ts";
import { packageVersion } from "../../../std/package-files.ts";
import { EngineFault, toStatementFailure } from "../sqlite/engine-fault.ts";

/** The version of Balsa's executor. CONTRIBUTING.md explains when to increment it. */
const ENGINE = 6;

/**
 * Identifies how this build applies log entries, for example `better-sqlite3 12.6.2, executor 5`.
 * The better-sqlite3 version determines SQLite's version and build options. Results are guaranteed
 * to match only between nodes with the same value, so only nodes that match the cluster's value
 * execute requests (docs/decisions/execution.md#settings-and-versions).
 */
export function ownEngineVersion(): string {
  return `better-sqlite3 ${packageVersion("better-sqlite3")}, executor ${ENGINE}`;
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

  /** Whether foreign keys are off for the current request, regardless of the cluster's setting. */
  get areKeysSuspended(): boolean {
    return this.#isSuspended;
  }

  /** Incremented by each pragma that affects how SQLite compiles statements. */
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

  /** Restores the cluster's foreign key setting. Call this after each transaction. */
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

  /**
   * Returns a failure if a node with engine version `own` must not execute requests. Such a node
   * still applies log entries.
   */
  otherEngine(own: string | null): Failure | null {
    const { engineVersion: cluster } = this.#current;
    if (own === null || cluster === null || own === cluster) return null;
    return toStatementFailure(new BalsaError("NO_LEADER", otherEngineText(own, cluster)), 0);
  }

  /** Whether the setting already has this value. */
  has(setting: Setting): boolean {
    const next = withSetting(this.#current, setting);
    return typeof next !== "string" && encodeSettings(next) === encodeSettings(this.#current);
  }

  /** @param text the stored settings, or null if no setting has ever been changed */
  load(text: string | null): void {
    this.#stored = text === null ? DEFAULT_SETTINGS : decodeSettings(text);
    this.#current = this.#stored;
    for (const name of Object.keys(SWITCHES) as SwitchName[]) this.#applyPragma(name);
  }

  /**
   * Changes a setting, which the next COMMIT must store.
   * @returns null on success, or the reason for the failure
   */
  set(setting: Setting, createdMs: number): string | null {
    const next = withSetting(this.#current, setting, createdMs);
    if (typeof next === "string") return next;
    this.#current = next;
    if (isSwitch(setting.name)) this.#applyPragma(setting.name);
    return null;
  }

  /**
   * Adds to the number of revoked tokens of single databases (token-table.ts), which the next
   * COMMIT must store.
   */
  countRevocations(more: number): void {
    const { users } = this.#current;
    const revocations = (users.revocations ?? 0) + more;
    if (revocations !== users.revocations)
      this.#current = { ...this.#current, users: { ...users, revocations } };
  }

  /** Returns the settings that the next COMMIT must store, or null if they are unchanged. */
  unsaved(): string | null {
    return this.#current === this.#stored ? null : encodeSettings(this.#current);
  }

  committed(): void {
    this.#stored = this.#current;
  }

  #applyPragma(name: SwitchName): void {
    if (name === ALLOW_WRITABLE_SCHEMA || name === AUTO_ANALYZE) return;
    // Inside a transaction, SQLite ignores `PRAGMA foreign_keys` without an error.
    invariant(!this.#database.inTransaction, "settings cannot change in a transaction");
    this.#epoch += 1;
    const isOn = this.#current[SWITCHES[name]];
    this.#database.pragma(`${name} = ${isOn ? "ON" : "OFF"}`);
    const found = this.#database.pragma(name, { simple: true });
    invariant(found === (isOn ? 1n : 0n), `PRAGMA ${name} takes effect`);
  }
}

/** Encodes settings as JSON, in which an unset engine version is an empty string. */
export function encodeSettings(settings: ClusterSettings): string {
  return JSON.stringify({ ...settings, engineVersion: settings.engineVersion ?? "" });
}

/** Decodes stored settings, using defaults for any that are missing. @throws EngineFault */
export function decodeSettings(text: string): ClusterSettings {
  try {
    const found = JSON.parse(text) as Partial<ClusterSettings>;
    return { ...DEFAULT_SETTINGS, ...found, engineVersion: found.engineVersion || null };
  } catch (error) {
    throw new EngineFault(`balsa_meta: cannot parse the settings: ${text}`, { cause: error });
  }
}

/** Digest of the log entry that changes a setting. */
export function digestOfSetting({ name, value }: Setting): number {
  return crc32(`${name} = ${value}`);
}
