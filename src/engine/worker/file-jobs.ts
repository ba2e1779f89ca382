/**
 * The jobs of a file worker. Each takes an input, the extensions, and a function that reports
 * progress. Inputs, progress and results must be plain data.
 */

import type { KnownExtension } from "../../model/extension.ts";
import { inspectFile } from "../shared/content/whole-file.ts";
import { addChecksums, suspendChecksums } from "../shared/copies/checksum-files.ts";
import {
  acceptFiles,
  beginCopy,
  copyAsBase,
  finishCopy,
  inspectCatalog,
  makeCopy,
} from "../shared/copies/copy-databases.ts";
import { eraseUnused } from "../shared/copies/erase-unused.ts";
import { makePlain, purgeFile, stripForSeed } from "../shared/copies/export-database.ts";
import { exposePart, readCatalog, readContents } from "../shared/data-dir/pack.ts";
import { learnNames } from "../shared/sqlite/extension-names.ts";
import { isMarked } from "../shared/sqlite/page-checksums.ts";
import { tryProcedures } from "../writer/procedure/procedure-module.ts";
import { readCatalogState } from "./catalog-file.ts";
import { digestFile, openRound, prepareRound } from "./digest-jobs.ts";
import { finishReceiving, useOwnFile, verifyAndUnpack } from "./receive-pack.ts";
import { refreshCopy } from "./refresh-copy.ts";
import {
  describeRollForward,
  endRollForward,
  readTracked,
  rollForward,
  trackRollForward,
} from "./roll-forward-jobs.ts";
import { compactFile, writeBack } from "./vacuum-jobs.ts";

const JOBS = {
  learnNames,
  tryProcedures,
  makeCopy,
  refreshCopy,
  copyAsBase,
  beginCopy,
  finishCopy,
  inspectCatalog,
  acceptFiles,
  prepareRound,
  openRound,
  digestFile,
  inspectFile,
  readCatalog,
  readCatalogState,
  readContents,
  exposePart,
  verifyAndUnpack,
  finishReceiving,
  useOwnFile,
  compactFile,
  writeBack,
  addChecksums,
  suspendChecksums,
  isMarked,
  makePlain,
  purgeFile,
  eraseUnused,
  stripForSeed,
  rollForward,
  describeRollForward,
  trackRollForward,
  readTracked,
  endRollForward,
};

export type JobName = keyof typeof JOBS;
export type JobInput<N extends JobName> = Parameters<(typeof JOBS)[N]>[0];
export type JobResult<N extends JobName> = Awaited<ReturnType<(typeof JOBS)[N]>>;

/** The error that a job has thrown. */
export interface JobError {
  readonly message: string;
  readonly code: string | undefined;
  readonly isBalsaError: boolean;
}

export async function runJob<N extends JobName>(
  name: N,
  input: JobInput<N>,
  extensions: readonly KnownExtension[],
  report: (progress: unknown) => void = () => {},
): Promise<JobResult<N>> {
  const job = JOBS[name] as (...args: unknown[]) => JobResult<N>;
  return job(input, extensions, report);
}
