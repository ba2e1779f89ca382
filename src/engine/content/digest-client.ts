/**
 * Starts and stops the process that scans a node's entire database (digest-main.ts).
 *
 * The process opens its snapshot on request. It is killed if the caller cancels, or if the WAL grows too large during the read.
 * If a database exceeds the budget or crashes the process, it is reported, and the next round starts after it.
 */

import { FIRST_NAMED_ID, isMainId } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import type {
  ContentDigests,
  DigestEvents,
  DigestedFile,
  DigestScope,
  RunningDigest,
  SnapshotDigests,
} from "../../ports/snapshot.ts";
import { asBuffer } from "../../std/bytes.ts";
import { fileSize } from "../../std/files.ts";
import { findingText } from "../file-worker/check-file.ts";
import { BUDGET } from "../file-worker/file-worker-client.ts";
import type { EngineProcess } from "../ipc/child-process.ts";
import type { ChildSupply } from "../ipc/child-supply.ts";
import { POKED } from "../ipc/frames.ts";
import { decodeJson, decodeText, FROM_DIGEST, TO_DIGEST } from "../ipc/pipe-messages.ts";
import { SCHEMA_NAME } from "./content-digest.ts";

export interface DigestParts {
  readonly supply: ChildSupply;
  readonly walPath: string;
  started(task: Pick<EngineProcess, "kill">): void;
  ended(task: Pick<EngineProcess, "kill">): void;
}

/** The maximum WAL size. Everything that is written while a snapshot is being read stays in the WAL. */
export const WAL_BYTES_MAX = 4 * 1024 ** 3;
/** How long the caller may take to request the snapshot. */
const OPEN_MS_MAX = 60_000;
/** The interval between progress messages and between checks of the WAL's size. */
const CHECK_MS = 1_000;
/** The interval between measurements of the process. */
const POKE_MS = 100;
/** The CPU time that a database may use without progress, in addition to the budget for its size. */
const STALL_MS_MAX = 60_000;
const MIB = 1024 * 1024;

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
  let index = 0;
  let at = { table: "", rows: 0 };
  /** The database that is being read. */
  let current: (DigestedFile & { readonly id: number }) | null = null;
  /** The process's CPU time when it was first measured after its last message. */
  let progressCpuMs: number | null = null;
  const measure = (cpuMs: number, memoryBytes: number) => {
    progressCpuMs ??= cpuMs;
    const cpuMsMax = Math.round(STALL_MS_MAX + (BUDGET.cpuMsPerMiB * (current?.bytes ?? 0)) / MIB);
    if (memoryBytes > BUDGET.memoryBytes)
      child.kill(`it needs more than ${BUDGET.memoryBytes / MIB} MiB of memory`);
    else if (cpuMs - progressCpuMs > cpuMsMax)
      child.kill(`it made no progress in ${cpuMsMax} ms of CPU time`);
  };
  const noteDatabase = (id: number, found: ContentDigests | null, file?: DigestedFile) => {
    current = file === undefined ? null : { id, ...file };
    events.database?.(id, found, file);
  };
  const child = parts.supply.run(
    { kind: "digest", ...scope },
    {
      frame: (type, id, payload) => {
        if (type === POKED) return measure(asBuffer(payload).readDoubleLE(), id * 1024);
        progressCpuMs = null;
        if (type === FROM_DIGEST.ready) events.ready();
        else if (type === FROM_DIGEST.opened) {
          isOpened = true;
          const opened = decodeJson<{ index: number; term: number }>(payload);
          index = opened.index;
          events.opened(opened);
        } else if (type === FROM_DIGEST.progress) at = decodeJson(payload) as typeof at;
        else if (type === FROM_DIGEST.database)
          noteDatabase(...decodeJson<Parameters<typeof noteDatabase>>(payload));
        else if (type === FROM_DIGEST.table) {
          events.table(decodeJson(payload) as { name: string; rows: number; hash: string });
        } else if (type === FROM_DIGEST.done) digests = decodeJson(payload) as SnapshotDigests;
        else reason = decodeText(payload);
      },
      exited: (how) => {
        clearInterval(checkTimer);
        clearTimeout(openTimer);
        clearInterval(pokeTimer);
        parts.ended(task);
        if (why === null && current !== null) digests = skip(current, index, reason ?? how, events);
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
  const task = {
    kill: (how: string) =>
      end(new BalsaError("UNAVAILABLE", `the content could not be read: ${how}`)),
  };
  const pokeTimer = setInterval(() => isOpened && child.poke(), POKE_MS).unref();
  const checkTimer = setInterval(() => {
    events.progress(at.table, at.rows);
    const walBytes = fileSize(parts.walPath);
    if (isOpened && walBytes > walBytesMax) end(tooOld(walBytes));
  }, CHECK_MS).unref();
  const openTimer = setTimeout(() => {
    if (!isOpened) end(new BalsaError("DEADLINE_EXCEEDED", `not opened within ${OPEN_MS_MAX} ms`));
  }, OPEN_MS_MAX).unref();
  parts.started(task);
  return {
    open: () => child.send(TO_DIGEST.open, 0),
    cancel: () => end(new BalsaError("CANCELLED", "the comparison was cancelled")),
  };
}

/** Reports a database that has ended the process. @returns the result of the shortened round */
function skip(
  { id, name }: { readonly id: number; readonly name: string },
  index: number,
  reason: string,
  events: DigestEvents,
): SnapshotDigests {
  const hash = `unreadable: database "${name}" is too costly to read, or crashes the reader`;
  events.table({ name: (isMainId(id) ? "" : `${name}/`) + SCHEMA_NAME, rows: 0, hash });
  events.unchecked(findingText(name, { kind: "unchecked", reason }));
  return { content: null, all: "unreadable", index, next: Math.max(id + 1, FIRST_NAMED_ID) };
}

export function tooOld(walBytes: number): BalsaError {
  const message =
    `the WAL has grown to ${walBytes} bytes during the comparison; ` +
    "compare the nodes when there are fewer writes";
  return new BalsaError("SNAPSHOT_TOO_OLD", message);
}
