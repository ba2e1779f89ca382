/**
 * Waits in a child process for its role.
 *
 * The program is loaded by then, so a process kept in reserve starts at once.
 * It needs no watchdog yet: if the node ends, so does the read of the pipe.
 */

import { readSync, writeFileSync } from "node:fs";
import { invariant } from "../../std/invariant.ts";
import { PIPE_FD } from "./child-channel.ts";
import { BECOME, FRAME_HEADER_BYTES } from "./frames.ts";
import { type ChildArguments, decodeArguments } from "./pipe-messages.ts";

/** Blocks until the first frame, and reads no byte after it: that belongs to the channel. */
export function awaitRole(): ChildArguments {
  // A terminal or supervisor signals the whole process group, but the node decides when its children end.
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => undefined);
  const header = readExactly(FRAME_HEADER_BYTES);
  invariant(header[4] === BECOME, `the first frame is of type ${header[4]}`);
  const given = decodeArguments(readExactly(header.readUInt32LE(0)));
  process.title = `balsa ${given.role}`;
  setOomScore(given.role === "writer" ? 500 : 900);
  return given;
}

/** On Linux, without memory the kernel ends readers first, then the writer, and the node last. */
function setOomScore(score: number): void {
  try {
    writeFileSync("/proc/self/oom_score_adj", String(score));
  } catch {
    // Another system or a sandbox: the kernel chooses by size.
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
