/**
 * The process that scans the entire database, so that its content can be compared across nodes.
 *
 * It opens the file, waits for `open`, and reads everything in one transaction, table by table.
 */

import { setPriority } from "node:os";
import type { DigestScope } from "../../ports/snapshot.ts";
import { messageOf } from "../../std/error-message.ts";
import { ChildChannel } from "../ipc/child-channel.ts";
import { type ChildArguments, encodeJson, FROM_DIGEST, TO_DIGEST } from "../ipc/pipe-messages.ts";
import { type ContentEvents, ContentSnapshot } from "./content-snapshot.ts";

/** The interval between progress messages. */
const PROGRESS_MS = 500;
/** The process runs at low priority, so that it does not take CPU time from the node and its writer. */
const NICE = 10;

/** Computes the digest and exits. */
export function runDigestTask(given: ChildArguments, path: string, { from }: DigestScope): never {
  let mayOpen = false;
  const channel = new ChildChannel((type) => {
    if (type === TO_DIGEST.open) mayOpen = true;
  });
  try {
    channel.startWatchdog();
    const snapshot = new ContentSnapshot(path, given.extensions, from);
    channel.send(FROM_DIGEST.ready, 0);
    while (!mayOpen) channel.receive();
    channel.send(FROM_DIGEST.opened, 0, encodeJson(snapshot.open()));
    channel.flush();
    setPriority(NICE);
    const digests = snapshot.read(reportTo(channel));
    return channel.end(FROM_DIGEST.done, 0, encodeJson(digests));
  } catch (error) {
    return channel.end(FROM_DIGEST.fault, 0, Buffer.from(messageOf(error)));
  }
}

function reportTo(channel: ChildChannel): ContentEvents {
  let reportedMs = performance.now();
  return {
    database(...args) {
      channel.send(FROM_DIGEST.database, 0, encodeJson(args));
      channel.flush();
    },
    table(table) {
      channel.send(FROM_DIGEST.table, 0, encodeJson(table));
      channel.flushIfDue();
    },
    progress(table, rows) {
      const nowMs = performance.now();
      if (nowMs - reportedMs < PROGRESS_MS) return;
      reportedMs = nowMs;
      channel.send(FROM_DIGEST.progress, 0, encodeJson({ table, rows }));
      channel.flush();
    },
  };
}
