/** Names and preallocates segment files. */

import { join } from "node:path";
import type { Disk, DiskCallback, DiskFile } from "./disk.ts";

/** Zeros are written and synced in small chunks, so that they do not delay the log's own writes. */
const PIECE_BYTES = 256 * 1024;
/** The chunks grow up to this size while the log is catching up with the preparation. */
const PIECE_BYTES_MAX = 4 * 1024 * 1024;
const ZEROS = Buffer.alloc(PIECE_BYTES_MAX);
const SEGMENT_NAME = /^([0-9a-f]{8})\.wal$/;

export interface Segment {
  readonly number: number;
  readonly file: DiskFile;
  readonly bytes: number;
  /** The segment's random id, or 0 while it is unused. */
  segmentId: number;
}

export function segmentName(number: number): string {
  return `${number.toString(16).padStart(8, "0")}.wal`;
}

/** Parses a segment's file name. @returns null if the file is not a segment */
export function segmentNumber(name: string): number | null {
  const match = SEGMENT_NAME.exec(name);
  return match === null ? null : Number.parseInt(match[1] as string, 16);
}

/**
 * Returns the number of the segment whose torn write a file preserves, or null for any other file.
 */
export function brokenSegment(name: string): number | null {
  return name.endsWith(".broken") ? Number.parseInt(name, 16) : null;
}

/** Whether the file is a segment that was still being filled with zeros when the node crashed. */
export function isUnfinished(name: string): boolean {
  return name.endsWith(".new");
}

function unfinishedPath(directory: string, number: number): string {
  return join(directory, `${segmentName(number)}.new`);
}

export function writeZerosNow(file: DiskFile, from: number, to: number): void {
  for (let at = from; at < to; at += PIECE_BYTES) {
    file.writeNow(ZEROS.subarray(0, Math.min(PIECE_BYTES, to - at)), at);
  }
  file.syncNow();
}

export function prepareSegmentNow(
  disk: Disk,
  directory: string,
  number: number,
  bytes: number,
): Segment {
  const unfinished = unfinishedPath(directory, number);
  const path = join(directory, segmentName(number));
  const file = disk.createNow(unfinished);
  writeZerosNow(file, 0, bytes);
  file.closeNow();
  disk.renameNow(unfinished, path);
  disk.syncDirectoryNow(directory);
  return { number, file: disk.openNow(path), bytes, segmentId: 0 };
}

/**
 * Prepares a segment asynchronously. On failure the file is removed, so that the caller can retry
 * if the disk was full.
 * @param dueBytes returns how much of the segment should be ready by now
 */
export function prepareSegment(
  disk: Disk,
  directory: string,
  number: number,
  { bytes, dueBytes }: { readonly bytes: number; dueBytes(): number },
  done: (error: Error | null, segment: Segment | null) => void,
): void {
  const unfinished = unfinishedPath(directory, number);
  const path = join(directory, segmentName(number));
  const then =
    (next: () => void, undo = (report: () => void) => report()): DiskCallback =>
    (error) => {
      if (error === null) next();
      else undo(() => done(error, null));
    };
  const removeIt = (report: () => void): void => disk.remove(unfinished, report);
  const open = (): void => {
    let file: DiskFile;
    try {
      file = disk.openNow(path);
    } catch (error) {
      done(error instanceof Error ? error : new Error(String(error)), null);
      return;
    }
    done(null, { number, file, bytes, segmentId: 0 });
  };
  const name = (): void =>
    disk.rename(
      unfinished,
      path,
      then(() => disk.syncDirectory(directory, then(open)), removeIt),
    );
  disk.create(unfinished, (error, file) => {
    if (file === null) {
      done(error, null);
      return;
    }
    const closeAndRemoveIt = (report: () => void): void => file.close(() => removeIt(report));
    const fill = (at: number): void => {
      if (at >= bytes) {
        file.close(then(name, removeIt));
        return;
      }
      const wanted = Math.ceil(Math.max(1, dueBytes() - at) / PIECE_BYTES) * PIECE_BYTES;
      const piece = ZEROS.subarray(0, Math.min(wanted, PIECE_BYTES_MAX, bytes - at));
      file.write(
        piece,
        at,
        then(
          () => file.sync(then(() => fill(at + piece.length), closeAndRemoveIt)),
          closeAndRemoveIt,
        ),
      );
    };
    fill(0);
  });
}
