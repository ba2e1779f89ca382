/**
 * Follows which engine has executed the SQL in the log, because another one may store other values.
 *
 * Each leader logs its engine with its first SQL. The manifest of a copy has the engine of the leader at that entry.
 */

import { BalsaError } from "../model/errors.ts";
import type { Entry, LogIndex, Term } from "../raft/entry.ts";
import { decodeCommand } from "../wire/log-codec.ts";
import { decodeEngine, type EngineIdentity, engineDifferences } from "./engine-identity.ts";

/** The engines of the SQL after a copy of the database. */
class LoggedEngines {
  readonly #base: EngineIdentity;
  #hasSql = false;

  constructor(base: EngineIdentity) {
    this.#base = base;
  }

  /** Yields the first entry with SQL, and each later one that names its engine. Call it with all entries in order. */
  *read(entries: readonly Entry[]): Generator<{ index: LogIndex; engine: EngineIdentity }> {
    for (const { index, kind, payload } of entries) {
      if (kind !== "command") continue;
      const { action, engine } = decodeCommand(payload);
      if (action.kind !== "batch" && action.kind !== "transaction") continue;
      const isFirst = !this.#hasSql;
      this.#hasSql = true;
      if (engine !== undefined) yield { index, engine: decodeEngine(engine) };
      else if (isFirst) yield { index, engine: this.#base };
    }
  }
}

/** Finds the engines that leaders have logged. It decodes only the first SQL of each term. */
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

/** Names of the extensions that a restore of the copy needs, and that `engine` lacks. */
export function missingExtensions(
  base: EngineIdentity,
  engine: Pick<EngineIdentity, "extensions">,
): string[] {
  const names = base.extensions.map(({ name }) => name);
  return names.filter((name) => !engine.extensions.some((other) => other.name === name));
}

/** Finds the first entry that no single engine can restore from a copy. */
export class EngineChange {
  readonly #base: EngineIdentity;
  readonly #logged: LoggedEngines;
  #first: EngineIdentity | null = null;
  /** Null: there is none so far. */
  index: LogIndex | null = null;

  constructor(base: EngineIdentity) {
    this.#base = base;
    this.#logged = new LoggedEngines(base);
  }

  /** Call it with all entries after the copy, in order. */
  read(entries: readonly Entry[]): void {
    for (const { index, engine } of this.#logged.read(entries)) {
      this.#first ??= engine;
      const isOther = engineDifferences(this.#first, engine).length > 0;
      if (isOther || missingExtensions(this.#base, engine).length > 0) this.index ??= index;
    }
  }
}

/** Stops a replay before it executes SQL that the cluster has executed with another engine. */
export class EngineGuard {
  readonly #logged: LoggedEngines;
  readonly #own: EngineIdentity;
  readonly #isAllowed: boolean;
  /** Describes the first entry that was admitted despite another engine; null: none was. */
  warning: string | null = null;

  constructor(base: EngineIdentity, own: EngineIdentity, isAllowed: boolean) {
    this.#logged = new LoggedEngines(base);
    this.#own = own;
    this.#isAllowed = isAllowed;
  }

  /** Call it with all entries in order, before they are applied. @throws BalsaError REFUSED */
  admit(entries: readonly Entry[]): void {
    for (const { index, engine } of this.#logged.read(entries)) {
      const differences = engineDifferences(engine, this.#own);
      if (differences.length === 0) continue;
      const text = `the cluster executed entry ${index} with another engine: this program has ${differences.join("; ")}`;
      if (!this.#isAllowed) {
        throw new BalsaError(
          "REFUSED",
          `${text}. Stored values could differ unnoticed. Restore with the cluster's version and --extension files, ` +
            `or only up to --index ${index - 1}, or accept the risk with --allow-other-engine (openArchive: allowOtherEngine)`,
        );
      }
      this.warning ??= `${text}. Stored values may differ from the cluster's`;
    }
  }
}
