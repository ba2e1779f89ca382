/**
 * The Jobs page: how many jobs are in each state, and a list in which they can be retried or
 * cancelled.
 */

import { useRef, useState } from "preact/hooks";
import type { ConsoleJob, ConsoleJobState, ConsoleJobs, JobsRequest } from "../../protocol.ts";
import { callOnce } from "../api.ts";
import { useCall } from "../hooks.ts";
import { DatabaseChoice } from "../sql/database-choice.tsx";
import { Pager, shorten, usePages } from "../sql/grid.tsx";
import { Action } from "../ui/action.tsx";
import { capitalize, formatCount, formatDate } from "../ui/format.ts";
import {
  Await,
  Badge,
  Card,
  DataTable,
  Dialog,
  Empty,
  PageTitle,
  Scroll,
  type Tone,
} from "../ui/layout.tsx";

const TONES: Record<ConsoleJobState, Tone> = {
  delayed: "neutral",
  waiting: "warn",
  running: "accent",
  completed: "good",
  failed: "bad",
  cancelled: "neutral",
};
const STATES = Object.keys(TONES) as ConsoleJobState[];

export function JobsPage() {
  const [filter, setFilter] = useState<JobsRequest>({});
  const { start: before, back, go, reset } = usePages<number | null>(null);
  const loaded = useCall("jobs", { ...filter, ...(before !== null && { before }) }, 5_000);
  // The counts do not depend on the filter, so they stay while another list is loading.
  const counts = useRef<ConsoleJobs["counts"]>([]);
  counts.current = loaded.data?.counts ?? counts.current;
  const show = (chosen: JobsRequest) => {
    setFilter(chosen);
    reset();
  };
  const isFiltered = filter.name !== undefined;
  const tools = isFiltered && (
    <>
      <Badge tone="neutral">
        {filter.name}, {filter.state}
      </Badge>
      <button type="button" class="button small" onClick={() => show({})}>
        Show all
      </button>
    </>
  );
  const last = loaded.data?.hasMore ? loaded.data.jobs.at(-1) : undefined;
  return (
    <>
      <PageTitle title="Jobs">
        <DatabaseChoice />
      </PageTitle>
      {counts.current.length > 0 && <Counts counts={counts.current} show={show} />}
      <Card title="Recent jobs" tools={tools}>
        <Await of={loaded}>
          {({ jobs }) =>
            jobs.length === 0 ? (
              <Empty icon="jobs" title={isFiltered ? "No jobs match" : "No jobs"}>
                Jobs that your service adds with <code>balsa/jobs</code> appear here.
              </Empty>
            ) : (
              <DataTable
                columns={[
                  "Job",
                  "Name",
                  "State",
                  "#Failures",
                  "Last error",
                  "Due or finished",
                  "Action",
                ]}
              >
                {jobs.map((job) => (
                  <JobRow key={job.id} job={job} reload={loaded.reload} />
                ))}
              </DataTable>
            )
          }
        </Await>
        {(back || last) && <Pager back={back} next={last ? () => go(last.id) : null} />}
      </Card>
    </>
  );
}

function Counts(props: { counts: ConsoleJobs["counts"]; show: (filter: JobsRequest) => void }) {
  const cell = (name: string, state: ConsoleJobState, count: number) => (
    <td class="number muted">
      {count === 0 ? (
        0
      ) : (
        <button
          type="button"
          class={`badge ${TONES[state]}`}
          aria-label={`${count} ${state}: ${name}`}
          onClick={() => props.show({ name, state })}
        >
          {formatCount(count)}
        </button>
      )}
    </td>
  );
  return (
    <Card title="Counts" tools={<span class="muted">Choose a number to list its jobs</span>}>
      <DataTable columns={["Name", ...STATES.map((state) => `#${capitalize(state)}`)]}>
        {props.counts.map(({ name, states }) => (
          <tr key={name}>
            <td>{name}</td>
            {STATES.map((state) => cell(name, state, states[state]))}
          </tr>
        ))}
      </DataTable>
    </Card>
  );
}

function JobRow({ job, reload }: { job: ConsoleJob; reload: () => void }) {
  const [isOpen, setOpen] = useState(false);
  const { id, state, error, progress } = job;
  const change = async (action: "retry" | "cancel") => {
    const { changed } = await callOnce("job", { id, action }).finally(reload);
    if (!changed)
      throw new Error(`Nothing changed, because the state of job ${id} no longer allows this.`);
    return action === "retry" ? `Job ${id} will run again.` : `Job ${id} was cancelled.`;
  };
  const shared = { subject: `job ${id}`, needs: "write" } as const;
  return (
    <tr>
      <td>
        <button type="button" class="link-button" onClick={() => setOpen(true)}>
          #{id}
        </button>
        {isOpen && (
          <Dialog title={`Job ${id}: ${job.name}`} onClose={() => setOpen(false)}>
            {Object.entries({ Key: job.key, Payload: job.payload, "Last error": error }).map(
              ([label, text]) =>
                text !== null && (
                  <>
                    <h3>{label}</h3>
                    <Scroll>
                      <pre>{text}</pre>
                    </Scroll>
                  </>
                ),
            )}
          </Dialog>
        )}
      </td>
      <td>{job.name}</td>
      <td>
        <Badge tone={TONES[state]}>
          {state} {state === "running" && progress !== null && `${Math.round(progress * 100)} %`}
        </Badge>
      </td>
      <td class="number">
        {job.failures} of {job.maxAttempts}
      </td>
      <td class="wide">{shorten(error ?? "")}</td>
      <td>{formatDate(job.finishedAtMs ?? job.runAtMs)}</td>
      <td>
        {state === "failed" || state === "cancelled" ? (
          <Action {...shared} label="Retry" icon="restart" run={() => change("retry")} />
        ) : (
          state !== "completed" && (
            <Action
              {...shared}
              label="Cancel"
              icon="close"
              warning="The job will not run unless you retry it."
              run={() => change("cancel")}
            />
          )
        )}
      </td>
    </tr>
  );
}
