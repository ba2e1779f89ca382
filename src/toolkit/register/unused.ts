/**
 * Warns if an application redirects no file, as when its driver is bundled or unknown.
 *
 * The database may be opened by a child process, as under `npm start`. The first process therefore
 * creates a marker file, which any process deletes when it redirects a file.
 */

import { randomUUID } from "node:crypto";
import { existsSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout } from "../../std/timers.ts";
import { log } from "./messages.ts";

const VARIABLE = "__BALSA_REGISTER_MARKER";
const WAIT_MS = 60_000;

let isPending = false;

export function expectRedirection(): void {
  if (process.env[VARIABLE] !== undefined) return;
  const marker = join(tmpdir(), `balsa-register-${randomUUID()}`);
  process.env[VARIABLE] = marker;
  // On a read-only file system, only this process is observed.
  const hasMarker = succeeds(() => writeFileSync(marker, "", { flag: "wx" }));
  const check = () => {
    if (isPending && (!hasMarker || existsSync(marker)))
      log(
        "warning: BALSA_URL is set, but no file has been redirected so far. If the application has opened " +
          "its database, then it uses neither sqlite3 nor Knex, and its data is not replicated",
      );
    endWaiting();
  };
  isPending = true;
  setTimeout(check, WAIT_MS).unref();
  process.once("exit", check);
}

/** Call this when a file is redirected. */
export function endWaiting(): void {
  isPending = false;
  const marker = process.env[VARIABLE];
  if (marker?.includes("balsa-register-")) succeeds(() => rmSync(marker));
}

function succeeds(change: () => void): boolean {
  try {
    change();
    return true;
  } catch {
    return false;
  }
}
