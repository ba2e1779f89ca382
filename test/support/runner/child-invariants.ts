/**
 * Fails a test if an invariant is violated in any process that it has started, directly or
 * indirectly.
 * This is a setup file of every project. Concurrent tests share one record, so the first of them to
 * finish reports a violation.
 */

import { randomUUID } from "node:crypto";
import { existsSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, beforeEach } from "vitest";

const file = join(tmpdir(), `balsa-invariants-${randomUUID()}`);
process.env["DEBUG_BALSA_INVARIANTS"] = file;

/**
 * Violations in the test's own process are skipped, because the test sees them, and may provoke
 * them.
 */
function failOnViolations(): void {
  if (!existsSync(file)) return;
  const lines = readFileSync(file, "utf8").split("\n").filter(Boolean);
  rmSync(file);
  const violations = lines
    .map((line) => JSON.parse(line) as { pid: number; stack: string })
    .filter(({ pid }) => pid !== process.pid)
    .map(({ pid, stack }) => `an invariant was violated in process ${pid}: ${stack}`);
  if (violations.length > 0) throw new Error(violations.join("\n"));
}

// Cleanup hooks run in reverse order, so these run after the hooks that stop the processes.
beforeEach(({ onTestFinished }) => onTestFinished(failOnViolations));
afterAll(failOnViolations);
