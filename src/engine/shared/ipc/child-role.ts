/**
 * Waits in a child process until the node assigns its role.
 *
 * The program is already loaded at that point, so a spare process can start working immediately.
 * No watchdog is needed yet, because the read from the pipe ends if the node exits.
 */

import { readSync, writeFileSync } from "node:fs";
import { invariant } from "../../../std/invariant.ts";
import { PIPE_FD } from "./child-channel.ts";
import { BECOME, FRAME_HEADER_BYTES } from "./frames.ts";
import { type ChildArguments, decodeJson } from "./pipe-messages.ts";

/** Blocks until the first frame arrives. Any later bytes are left unread for the channel. */
export function awaitRole(): ChildArguments {
  // A terminal or supervisor signals the whole process group, but the node decides when its
  // children exit.
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => undefined);
  const header = readExactly(FRAME_HEADER_BYTES);
  invariant(header[4] === BECOME, `the first frame is of type ${header[4]}`);
  const given = decodeJson<ChildArguments>(readExactly(header.readUInt32LE(0)));
  process.title = `balsa ${given.role}`;
  setOomScore(given.role === "writer" ? 500 : 900);
  return given;
}

/** Makes Linux's OOM killer choose readers first, then the writer, and the node last. */
function setOomScore(score: number): void {
  try {
    writeFileSync("/proc/self/oom_score_adj", String(score));
  } catch {
    // The score cannot be set outside Linux or in a sandbox, so leave the choice to the kernel.
  }
}

function readExactly(bytes: number): Buffer {
  const buffer = Buffer.alloc(bytes);
  for (let filled = 0; filled < bytes; ) {
    const read = readSync(PIPE_FD, buffer, filled, bytes - filled, null);
    if (read === 0) process.exit(0);
    filled += read;
  }
  return buffer;
}
