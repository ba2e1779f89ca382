/** An `Operation` that records its events, and a temporary directory for it to work in. */

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { onTestFinished } from "vitest";
import type { Operation } from "../../src/model/operator.ts";
import { joinLines } from "../../src/std/terminal-text.ts";

/** @param abortAt the step of progress at which the signal is aborted */
export function recorder(abortAt?: string): Operation & { readonly messages: string[] } {
  const controller = new AbortController();
  const messages: string[] = [];
  return {
    messages,
    signal: controller.signal,
    onEvent(event) {
      if (event.kind !== "progress") messages.push(`${event.kind}: ${joinLines(event.text)}`);
      else if (abortAt !== undefined && event.progress?.step === abortAt) controller.abort();
    },
  };
}

export function temporaryDirectory(): string {
  const dir = mkdtempSync(join(tmpdir(), "balsa-recovery-"));
  onTestFinished(() => rmSync(dir, { recursive: true, force: true }));
  return dir;
}
