/**
 * Starts and stops the process that scans a node's entire database (digest-main.ts).
 *
 * The process opens its snapshot on request. It is killed if the caller cancels, or if the WAL grows too large during the read.
 */

import { BalsaError } from "../../model/errors.ts";
import type {
  ContentDigests,
  DigestEvents,
  DigestScope,
  RunningDigest,
  SnapshotDigests,
} from "../../ports/snapshot.ts";
import { fileSize } from "../../std/files.ts";
import type { EngineProcess } from "../ipc/child-process.ts";
import type { ChildSupply } from "../ipc/child-supply.ts";
import { decodeJson, decodeText, FROM_DIGEST, TO_DIGEST } from "../ipc/pipe-messages.ts";

export interface DigestParts {
  readonly supply: ChildSupply;
  readonly walPath: string;
  started(child: EngineProcess): void;
  ended(child: EngineProcess): void;
}

/** The maximum WAL size. Everything that is written while a snapshot is being read stays in the WAL. */
export const WAL_BYTES_MAX = 4 * 1024 ** 3;
/** How long the caller may take to request the snapshot. */
const OPEN_MS_MAX = 60_000;
/** The interval between progress messages and between checks of the WAL's size. */
const CHECK_MS = 1_000;

export function startDigest(
  parts: DigestParts,
  scope: DigestScope,
  events: DigestEvents,
  walBytesMax: number = WAL_BYTES_MAX,
): RunningDigest {
  let why: BalsaError | null = null;
  let reason: string | null = null;
  let digests: SnapshotDigests | null = null;
  let isOpened = false;
  let at = { table: "", rows: 0 };
  const child = parts.supply.run(
    { kind: "digest", ...scope },
    {
      frame: (type, _id, payload) => {
        if (type === FROM_DIGEST.ready) events.ready();
        else if (type === FROM_DIGEST.opened) {
          isOpened = true;
          events.opened(decodeJson(payload) as { index: number; term: number });
        } else if (type === FROM_DIGEST.progress) at = decodeJson(payload) as typeof at;
        else if (type === FROM_DIGEST.database)
          events.database?.(...decodeJson<[number, ContentDigests | null]>(payload));
        else if (type === FROM_DIGEST.table) {
          events.table(decodeJson(payload) as { name: string; rows: number; hash: string });
        } else if (type === FROM_DIGEST.done) digests = decodeJson(payload) as SnapshotDigests;
        else reason = decodeText(payload);
      },
      exited: (how) => {
        clearInterval(checkTimer);
        clearTimeout(openTimer);
        parts.ended(child);
        if (digests !== null) return events.ended(null, digests);
        const message = `the content could not be read: ${reason ?? how}`;
        events.ended(why ?? new BalsaError("UNAVAILABLE", message), null);
      },
    },
  );
  const end = (error: BalsaError) => {
    why ??= error;
    child.kill(error.message);
  };
  const checkTimer = setInterval(() => {
    events.progress(at.table, at.rows);
    const walBytes = fileSize(parts.walPath);
    if (isOpened && walBytes > walBytesMax) end(tooOld(walBytes));
  }, CHECK_MS).unref();
  const openTimer = setTimeout(() => {
    if (!isOpened) end(new BalsaError("DEADLINE_EXCEEDED", `not opened within ${OPEN_MS_MAX} ms`));
  }, OPEN_MS_MAX).unref();
  parts.started(child);
  return {
    open: () => child.send(TO_DIGEST.open, 0),
    cancel: () => end(new BalsaError("CANCELLED", "the comparison was cancelled")),
  };
}

export function tooOld(walBytes: number): BalsaError {
  const message =
    `the WAL has grown to ${walBytes} bytes during the comparison; ` +
    "compare the nodes when there are fewer writes";
  return new BalsaError("SNAPSHOT_TOO_OLD", message);
}
