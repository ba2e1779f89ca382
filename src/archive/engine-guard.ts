/**
 * Tracks which engine executed the SQL in the log, because applying it on a different engine may
 * store different values.
 *
 * Each leader logs its engine along with its first SQL entry. A base copy's manifest records the
 * leader's engine at that point.
 */

import { unknownEntryError } from "../engine/shared/ipc/roll-forward-errors.ts";
import { BalsaError } from "../model/errors.ts";
import { replacedSqliteText } from "../model/settings.ts";
import type { Entry, LogIndex, Term } from "../raft/entry.ts";
import { messageOf } from "../std/error-message.ts";
import type { Command } from "../wire/generated/messages.ts";
import { decodeCommand } from "../wire/log-codec.ts";
import { decodeEngine, type EngineIdentity, engineDifferences } from "./engine-identity.ts";

/** Extracts the engine of each SQL entry that follows a base copy. */
class LoggedEngines {
  readonly #base: EngineIdentity;
  #hasSql = false;

  constructor(base: EngineIdentity) {
    this.#base = base;
  }

  /**
   * Yields the first SQL entry and every later entry that specifies its engine. All entries must be
   * passed, in order.
   */
  *read(entries: readonly Entry[]): Generator<{ index: LogIndex; engine: EngineIdentity }> {
    for (const { index, kind, payload } of entries) {
      if (kind !== "command") continue;
      const { action, engine } = decodeEntry(index, payload);
      if (action.kind !== "batch" && action.kind !== "transaction") continue;
      const isFirst = !this.#hasSql;
      this.#hasSql = true;
      if (engine !== undefined) yield { index, engine: decodeEngine(engine) };
      else if (isFirst) yield { index, engine: this.#base };
    }
  }
}

/**
 * Finds the engines that leaders have logged, decoding only up to the first SQL entry of each term.
 */
export class LeaderEngines {
  #term: Term = 0;

  *read(entries: readonly Entry[]): Generator<{ index: LogIndex; engine: EngineIdentity }> {
    for (const { index, term, kind, payload } of entries) {
      if (kind !== "command" || term === this.#term) continue;
      const { action, engine } = decodeCommand(payload);
      if (action.kind === "batch" || action.kind === "transaction") this.#term = term;
      if (engine !== undefined) yield { index, engine: decodeEngine(engine) };
    }
  }
}

/**
 * Returns the names of the extensions that are required to restore the copy but are missing from
 * `engine`.
 */
export function missingExtensions(
  base: EngineIdentity,
  engine: Pick<EngineIdentity, "extensions">,
): string[] {
  const names = base.extensions.map(({ name }) => name);
  return names.filter((name) => !engine.extensions.some((other) => other.name === name));
}

/** Finds the first entry after a base copy that no single engine can apply. */
export class EngineChange {
  readonly #base: EngineIdentity;
  readonly #logged: LoggedEngines;
  #first: EngineIdentity | null = null;
  /** The index of that entry, or null if none has been found yet. */
  index: LogIndex | null = null;

  constructor(base: EngineIdentity) {
    this.#base = base;
    this.#logged = new LoggedEngines(base);
  }

  /** Scans more entries. Pass all entries after the copy, in order. */
  read(entries: readonly Entry[]): void {
    for (const { index, engine } of this.#logged.read(entries)) {
      this.#first ??= engine;
      const isOther = engineDifferences(this.#first, engine).length > 0;
      if (isOther || missingExtensions(this.#base, engine).length > 0) this.index ??= index;
    }
  }
}

/** Stops a roll-forward before it runs SQL that the cluster executed on a different engine. */
export class EngineGuard {
  readonly #logged: LoggedEngines;
  readonly #own: EngineIdentity;
  readonly #isAllowed: boolean;
  /** Describes the first entry that was allowed despite an engine mismatch, if any. */
  warning: string | null = null;

  constructor(base: EngineIdentity, own: EngineIdentity, isAllowed: boolean) {
    this.#logged = new LoggedEngines(base);
    this.#own = own;
    this.#isAllowed = isAllowed;
  }

  /**
   * Checks entries before they are applied. Pass all entries, in order.
   * @throws BalsaError REFUSED
   */
  admit(entries: readonly Entry[]): void {
    for (const { index, engine } of this.#logged.read(entries)) {
      const differences = engineDifferences(engine, this.#own);
      if (differences.length === 0) continue;
      const text = `the cluster executed entry ${index} with a different engine: this build has ${differences.join("; ")}`;
      if (!this.#isAllowed) {
        const replaced = replacedSqliteText(this.#own.engineVersion, engine.engineVersion);
        throw new BalsaError(
          "REFUSED",
          `${text}. Stored values could silently differ. Restore with the cluster's version and --extension files, ` +
            `or only up to --index ${index - 1}, or accept the risk with --allow-other-engine (openArchive: allowOtherEngine)` +
            (replaced === null ? "" : `. ${replaced}`),
        );
      }
      this.warning ??= `${text}. Stored values may differ from the cluster's`;
    }
  }
}

function decodeEntry(index: LogIndex, payload: Uint8Array): Command {
  try {
    return decodeCommand(payload);
  } catch (error) {
    throw unknownEntryError(index, messageOf(error));
  }
}
