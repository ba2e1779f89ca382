/**
 * The jobs of a file worker. Each takes an input, the extensions, and a function that reports
 * progress. Inputs, progress and results must be plain data.
 */

import type { KnownExtension } from "../../model/extension.ts";
import { digestFile, openRound, prepareRound } from "../content/digest-jobs.ts";
import { inspectFile } from "../content/whole-file.ts";
import { learnNames } from "../extension/extension-names.ts";
import { makePlain, stripForSeed } from "../import-export/export-database.ts";
import {
  describeRollForward,
  endRollForward,
  rollForward,
} from "../import-export/roll-forward-jobs.ts";
import { tryProcedures } from "../procedure/procedure-module.ts";
import { readCatalogState } from "../snapshot/catalog-file.ts";
import { compactFile, writeBack } from "../snapshot/compact-file.ts";
import { extractPart, readCatalog, readContents } from "../snapshot/pack.ts";
import { finishReceiving, useOwnFile, verifyAndUnpack } from "../snapshot/receive-pack.ts";
import { acceptFiles, copyAsBase, inspectCatalog, makeCopy } from "../snapshot/snapshot-main.ts";

const JOBS = {
  learnNames,
  tryProcedures,
  makeCopy,
  copyAsBase,
  inspectCatalog,
  acceptFiles,
  prepareRound,
  openRound,
  digestFile,
  inspectFile,
  readCatalog,
  readCatalogState,
  readContents,
  extractPart,
  verifyAndUnpack,
  finishReceiving,
  useOwnFile,
  compactFile,
  writeBack,
  makePlain,
  stripForSeed,
  rollForward,
  describeRollForward,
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
