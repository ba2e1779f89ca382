/**
 * Checks one database file within a budget. A file can make the check fail only by being reported
 * as damaged or unchecked.
 */

import type { CheckResult } from "../../../ports/snapshot.ts";
import { fileSize } from "../../../std/files.ts";
import type { Inspection } from "../../shared/content/whole-file.ts";
import { Abandoned, type FileWorker } from "./file-worker-client.ts";

/** @throws Error if the worker cannot be started or has been closed */
export async function checkFile(
  worker: FileWorker,
  inspection: Inspection,
  bytes = fileSize(inspection.path) + fileSize(`${inspection.path}-wal`),
): Promise<CheckResult> {
  const check = await worker.attempt("inspectFile", inspection, bytes);
  return check instanceof Abandoned ? { kind: "unchecked", reason: check.reason } : check;
}

/** Describes a database whose check has not found it intact. */
export function findingText(name: string, check: Exclude<CheckResult, { kind: "intact" }>): string {
  const what = check.kind === "damaged" ? "is damaged" : "was not checked";
  return `database "${name}" ${what}: ${check.reason}`;
}
