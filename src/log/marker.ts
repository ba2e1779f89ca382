/**
 * The marker for a failed log, stored as `poisoned.json` next to the segments. Startup reads it
 * before anything else.
 *
 *   failed    a write or sync failed. The page cache may contain data that the disk lacks, so the
 *             log is not trusted until the machine has restarted (another boot id).
 *   damaged   acknowledged bytes have changed, or the log is a copy. It is never trusted again.
 */

import { join } from "node:path";
import { type Disk, type DiskCallback, readFileNow } from "./disk.ts";
import { LogCorruptionError, LogPoisonedError, type LogUntrustedError } from "./errors.ts";

export const MARKER_NAME = "poisoned.json";
const MARKER_BYTES_MAX = 64 * 1024;

interface Marker {
  readonly version: 1;
  readonly kind: "failed" | "damaged";
  readonly reason: string;
  /** An ISO 8601 timestamp, used only in messages. */
  readonly time: string;
  /**
   * The boot id when the marker was written, or null if it was unavailable. The file stores null as
   * an empty string.
   */
  readonly bootId: string | null;
  /** Position of the damage, if known. */
  readonly file?: string;
  readonly offset?: number;
}

function encodeMarker(disk: Disk, error: LogUntrustedError): Buffer {
  const isDamaged = !(error instanceof LogPoisonedError);
  const marker: Marker = {
    version: 1,
    kind: isDamaged ? "damaged" : "failed",
    reason: error.reason,
    time: new Date(disk.wallMs()).toISOString(),
    bootId: disk.bootIdNow() ?? "",
    ...(error instanceof LogCorruptionError ? { file: error.file, offset: error.offset } : {}),
  };
  return Buffer.from(`${JSON.stringify(marker, null, 2)}\n`);
}

/**
 * Writes the marker. `done` runs once the write is durable or has failed. A failure is likely,
 * because the disk has just failed.
 */
export function writeMarker(
  disk: Disk,
  directory: string,
  error: LogUntrustedError,
  done: DiskCallback,
): void {
  const bytes = encodeMarker(disk, error);
  disk.create(join(directory, MARKER_NAME), (failed, file) => {
    if (file === null) return done(failed);
    const close = (why: Error | null): void => file.close((unclosed) => done(why ?? unclosed));
    file.write(bytes, 0, (unwritten) => {
      if (unwritten !== null) return close(unwritten);
      file.sync((unsynced) => disk.syncDirectory(directory, (why) => close(unsynced ?? why)));
    });
  });
}

/** Writes the marker synchronously, while a log is being opened. */
export function writeMarkerNow(disk: Disk, directory: string, error: LogUntrustedError): void {
  try {
    const file = disk.createNow(join(directory, MARKER_NAME));
    file.writeNow(encodeMarker(disk, error), 0);
    file.syncNow();
    file.closeNow();
    disk.syncDirectoryNow(directory);
  } catch {
    // The caller reports the first error.
  }
}

/**
 * Reads the marker, or returns null if there is none. `isPast` is true if the machine has restarted
 * since it was written.
 */
export function readMarkerNow(
  disk: Disk,
  directory: string,
): { readonly error: LogUntrustedError; readonly isPast: boolean } | null {
  if (!disk.listNow(directory).includes(MARKER_NAME)) return null;
  const path = join(directory, MARKER_NAME);
  const marker = decodeMarker(readFileNow(disk, path, MARKER_BYTES_MAX).toString());
  if (marker === null) {
    const reason = `its marker ${path} cannot be read`;
    return { error: new LogPoisonedError(directory, reason), isPast: false };
  }
  const { kind, reason, time, file = path, offset = 0 } = marker;
  if (kind === "damaged") {
    const error = new LogCorruptionError(file, offset, `${reason} (found ${time})`);
    return { error, isPast: false };
  }
  const bootId = disk.bootIdNow();
  const isPast = bootId !== null && marker.bootId !== null && marker.bootId !== bootId;
  return { error: new LogPoisonedError(directory, `${reason} (${time})`), isPast };
}

/**
 * Removes a marker from before the last reboot.
 * @throws LogUntrustedError if the marker still applies
 */
export function checkMarkerNow(disk: Disk, directory: string): void {
  const found = readMarkerNow(disk, directory);
  if (found === null) return;
  if (!found.isPast) throw found.error;
  disk.removeNow(join(directory, MARKER_NAME));
  disk.syncDirectoryNow(directory);
}

/** Decodes a marker. @returns null if it is incomplete or has a different version */
function decodeMarker(text: string): Marker | null {
  try {
    const marker = JSON.parse(text) as Marker;
    const { version, kind, reason, time, bootId } = marker;
    const isOurs = version === 1 && (kind === "failed" || kind === "damaged");
    const texts = [reason, time, bootId].every((each) => typeof each === "string");
    return isOurs && texts ? { ...marker, bootId: bootId || null } : null;
  } catch {
    return null;
  }
}
