/**
 * Makes `'localtime'` and `'utc'` fail for a caller outside UTC, wherever SQLite evaluates them
 * (docs/decisions/execution.md#local-time). The switch belongs to the thread, so there is only one
 * object.
 */

import Database from "better-sqlite3";
import { BalsaError } from "../../../model/errors.ts";
import { Hooks } from "./hooks.ts";

class LocalTime {
  /** False on an application's thread, whose own time zone is the right one for its reads. */
  servesOthers = false;
  #hooks: Hooks | null = null;
  #isRefused = false;

  /** Call this before running a caller's SQL, and with false before applying a log entry. */
  refuse(isRefused: boolean): void {
    if (isRefused === this.#isRefused || !this.servesOthers) return;
    this.#hooks ??= new Hooks(new Database(":memory:"));
    this.#hooks.refuseLocalTime(isRefused);
    this.#isRefused = isRefused;
  }

  /** Returns the error to report instead of SQLite's, or null if that has another cause. */
  refusalOf({ message }: { readonly message: string }): BalsaError | null {
    if (!this.#isRefused || message !== "local time unavailable") return null;
    return new BalsaError(
      "REFUSED",
      "the statement, or a view, trigger or default that it uses, converts with 'localtime' or 'utc', but the cluster " +
        "works in UTC and the caller may not: convert in the application, use an offset such as '+09:00', or start " +
        "the application (for a libSQL client, the node) with TZ=UTC and convert any stored local times. " +
        "A plain gRPC caller in UTC sets outside_utc to false: in write_options for Execute, in the statement for Query",
    );
  }
}

export const localTime = new LocalTime();
