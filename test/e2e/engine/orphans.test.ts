/** Tests child processes whose node dies while they are starting. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import type { Duplex } from "node:stream";
import { fileURLToPath } from "node:url";
import { expect, onTestFinished, test } from "vitest";
import { BECOME, FrameBatch } from "../../../src/engine/shared/ipc/frames.ts";
import { type ChildRole, encodeJson } from "../../../src/engine/shared/ipc/pipe-messages.ts";
import { DEFAULT_LIMITS } from "../../../src/model/limits.ts";
import { freshDirectory, toyEngine, WatchedWriter } from "../../engine/support/toy-engine.ts";

const ENTRY = fileURLToPath(new URL("../../../dist/engine/child-main.js", import.meta.url));

async function dieRightAfterStarting(role: ChildRole, dir: string): Promise<unknown[]> {
  const child = spawn(process.execPath, [ENTRY], {
    stdio: ["ignore", "ignore", "inherit", "pipe", "pipe"],
  });
  onTestFinished(() => void child.kill("SIGKILL"));
  const exited = once(child, "exit");
  const batch = new FrameBatch();
  const given = { role, dir, limits: DEFAULT_LIMITS, lockWaitMs: 1_000, walBytesMax: 1 << 22 };
  batch.add(BECOME, 0, encodeJson(given));
  const [pipe, watchdog] = [child.stdio[3] as Duplex, child.stdio[4] as Duplex];
  pipe.on("error", () => undefined);
  for (const bytes of batch.take()) await new Promise((resolve) => pipe.write(bytes, resolve));
  // Close the pipes, as the kernel does when a process is killed.
  pipe.destroy();
  watchdog.destroy();
  return exited;
}

test("a writer exits and releases its lock if its node dies while the writer is starting", async () => {
  const dir = freshDirectory();
  expect(await dieRightAfterStarting("writer", dir)).toEqual([null, "SIGKILL"]);
  const next = new WatchedWriter(toyEngine({ dir }));
  expect((await next.expect("ready")).kind).toBe("ready");
});

test("a reader exits if its node dies while the reader is starting", async () => {
  const dir = freshDirectory();
  await dieRightAfterStarting("writer", dir);
  expect(await dieRightAfterStarting("reader", dir)).toEqual([null, "SIGKILL"]);
});
