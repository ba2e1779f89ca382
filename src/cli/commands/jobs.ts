/** `balsa jobs`: lists, retries and cancels the jobs of `balsa/jobs`. */

import { type Command, Option } from "commander";
import { type JobInfo, type JobListOptions, Jobs } from "../../toolkit/jobs/index.ts";
import { JOB_STATES } from "../../toolkit/jobs/job.ts";
import { type ConnectionOptions, databaseOptions, withDatabase } from "../connection-options.ts";
import { parseInteger } from "../options.ts";
import { CliError, EXIT, type Output } from "../result.ts";
import { formatTable, right } from "../table.ts";

const parseJobId = parseInteger(1, Number.MAX_SAFE_INTEGER);

export function define(jobs: Command, output: Output): void {
  jobs.description("list, retry and cancel background jobs (docs/guides/jobs.md)");
  const add = (name: string, description: string): Command =>
    databaseOptions(jobs.command(name).description(description), "for each request", 10_000);
  add("list", "list jobs, newest first")
    .argument("[name]", "list only jobs with this name")
    .addOption(new Option("--state <state>", "list only jobs in this state").choices(JOB_STATES))
    .option("--limit <count>", "maximum number of jobs", parseInteger(1, 100_000), 100)
    .option("--before <id>", "list only jobs with a smaller id", parseJobId)
    .option("--json", "print one JSON object for each job, with its payload and full error")
    .action((name, options) => listJobs(name, options, output));
  const addIds = (text: string, ids: number[] = []) => [...ids, parseJobId(text)];
  add("retry", "run failed, cancelled or delayed jobs now, and reset their attempts")
    .argument("<id...>", "ids shown by balsa jobs list", addIds)
    .action((ids, options) => changeJobs("retry", ids, options, output));
  add("cancel", "cancel jobs that have not finished")
    .argument("<id...>", "ids shown by balsa jobs list", addIds)
    .action((ids, options) => changeJobs("cancel", ids, options, output));
}

async function listJobs(
  name: string | undefined,
  options: ConnectionOptions & JobListOptions & { readonly limit: number; readonly json?: boolean },
  output: Output,
): Promise<void> {
  const { state, before, limit } = options;
  const found = await withDatabase(options, (db) =>
    new Jobs(db).list({ name, state, before, limit: limit + 1 }),
  );
  const shown = found.slice(0, limit);
  if (options.json === true) for (const job of shown) output.out(`${JSON.stringify(job)}\n`);
  else output.out(formatTable(COLUMNS, shown.map(cellsOf)));
  if (found.length > limit) output.err(`there are more jobs: add --before ${shown.at(-1)?.id}\n`);
}

const COLUMNS = [right("id"), "name", "state", right("failures"), "key", "error"];

function cellsOf({ id, name, state, progress, failures, key, error }: JobInfo): string[] {
  const percent = state === "running" && progress !== null ? ` ${Math.floor(progress * 100)}%` : "";
  const [summary = ""] = (error ?? "").split("\n");
  return [`${id}`, name, state + percent, `${failures}`, key ?? "", summary];
}

/** Changes every job that it can, and fails at the end if any were left unchanged. */
async function changeJobs(
  action: "retry" | "cancel",
  ids: readonly number[],
  options: ConnectionOptions,
  output: Output,
): Promise<void> {
  await withDatabase(options, async (db) => {
    const jobs = new Jobs(db);
    const reasons: string[] = [];
    for (const id of new Set(ids)) {
      if (await jobs[action](id)) {
        output.out(`${action === "retry" ? "requeued" : "cancelled"} job ${id}\n`);
        continue;
      }
      const job = await jobs.get(id);
      reasons.push(`job ${id} (${job?.state ?? "not found"})`);
    }
    if (reasons.length > 0)
      throw new CliError(EXIT.failed, `cannot ${action} ${reasons.join(", ")}`);
  });
}
