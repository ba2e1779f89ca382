/** Entry point "balsa/jobs": a job queue in ordinary tables (docs/guides/jobs.md). */

export type {
  AddedJob,
  FailedAttempt,
  Job,
  JobContext,
  JobHandler,
  JobInfo,
  JobState,
} from "./job.ts";
export { PermanentJobError } from "./job.ts";
export type {
  AddJobOptions,
  JobListOptions,
  JobsOptions,
  NewJob,
  ScheduleOptions,
  StopJobsOptions,
  WorkOptions,
} from "./job-options.ts";
export { type JobRunner, Jobs } from "./jobs.ts";
