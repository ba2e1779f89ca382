/** Adds a job whenever a cron pattern is due. Any number of instances can run the same schedule. */

import { Cron } from "croner";
import { checkNames } from "../../model/option-names.ts";
import type { StatementInput } from "../../model/statement.ts";
import { messageOf } from "../../std/error-message.ts";
import { performance } from "../../std/timers.ts";
import type { LoopPlan } from "./all-databases.ts";
import { checkText, invalid, resolveJob, type ScheduleOptions } from "./job-options.ts";
import * as sql from "./job-tables.ts";
import {
  Alarm,
  codeOf,
  ERROR_PAUSE_MS,
  ErrorBackoff,
  type LoopParts,
  NEVER,
  type PollingLoop,
} from "./polling-loop.ts";

/**
 * A single loop reads log time at least this often, because local timers drift and stop while the
 * machine is suspended.
 */
const SLEEP_MS_MAX = 600_000;

interface ScheduleTerms {
  readonly id: string;
  readonly pattern: string;
  readonly timezone: string;
  readonly cron: Cron;
  readonly job: ReturnType<typeof resolveJob> & { readonly name: string };
}

export function planSchedule(name: string, pattern: string, options: ScheduleOptions): LoopPlan {
  checkNames("schedule", options, ["timezone", "payload", "id", "priority", "maxAttempts"]);
  const { id = name, timezone = "UTC", payload = null } = options;
  const terms = {
    job: { name: checkText("name", name), ...resolveJob({ ...options, payload }) },
    id: checkText("id", id),
    pattern,
    timezone,
    cron: parsePattern(checkText("pattern", pattern), checkText("timezone", timezone)),
  };
  return {
    table: "db_job_schedule",
    intervalMs: 1_000,
    create: (parts) => new Schedule(parts, terms),
  };
}

class Schedule implements PollingLoop {
  readonly #parts: LoopParts;
  readonly #terms: ScheduleTerms;
  readonly #alarm = new Alarm();
  #isStopping = false;
  #isStale = true;
  /** When to read the schedule again, on the monotonic clock. */
  #checkAt = 0;
  #next: Run | null = null;
  /** The pattern is stored only once, so that two versions of a service do not alternate. */
  #hasStoredPattern = false;

  constructor(parts: LoopParts, terms: ScheduleTerms) {
    const db = parts.group === null ? parts.db : parts.db.with({ signal: parts.group.signal });
    this.#parts = { ...parts, db };
    this.#terms = terms;
  }

  async run(): Promise<void> {
    const { group, onError } = this.#parts;
    const errors = new ErrorBackoff(onError);
    let retryAt = 0;
    while (!this.#isStopping) {
      const delayMs = Math.max(retryAt, this.#isStale ? 0 : this.#checkAt) - performance.now();
      if (delayMs > 0) {
        await this.#alarm.sleep(delayMs);
        continue;
      }
      try {
        await (group?.throttle(() => this.#check()) ?? this.#check());
        errors.succeeded();
      } catch (error) {
        if (group !== null && codeOf(error) === "NO_SUCH_DATABASE" && !this.#isStale)
          return group.leave();
        this.#isStale = true;
        retryAt = performance.now() + errors.failed(error);
      }
    }
  }

  stop(): void {
    this.#isStopping = true;
    this.#alarm.wake();
  }

  changed(): void {
    this.#isStale = true;
    this.#alarm.wake();
  }

  /** Reads the schedule, and writes only if it is new or due. */
  async #check(): Promise<void> {
    const { db, group } = this.#parts;
    this.#isStale = false;
    const read = db.with({ consistency: "linearizable" }).prepare<ScheduleState>(sql.READ_SCHEDULE);
    const rows = await read.all({ id: this.#terms.id }).catch(sql.ignoreMissingTables);
    const { id, pattern, timezone, job } = this.#terms;
    const store = { sql: sql.STORE_PATTERN, args: { id, pattern, timezone } };
    let state = rows?.[0] ?? (await this.#write([store]));
    if (!this.#hasStoredPattern && (state.pattern !== pattern || state.timezone !== timezone)) {
      // The past times of a new pattern were not missed, unless the former one has missed a run.
      const { lastAt, now } = state;
      const restart = { sql: sql.RESTART_SCHEDULE, args: { id, lastAt, now } };
      state = await this.#write(isUpToDate(state) ? [restart, store] : [store]);
    }
    this.#hasStoredPattern = true;
    const run = this.#nextRun(state);
    if (run.runAt <= state.now) {
      state = await this.#write([
        { sql: sql.ADD_SCHEDULED, args: { id, ...run, ...job } },
        { sql: sql.ADVANCE_SCHEDULE, args: { id, ...run } },
      ]);
    }
    const leftMs = this.#nextRun(state).runAt - state.now;
    // The run is still due if a trigger ignores the change.
    const delayMs = leftMs > 0 ? leftMs : ERROR_PAUSE_MS;
    this.#checkAt = performance.now() + Math.min(delayMs, group === null ? SLEEP_MS_MAX : NEVER);
  }

  /** The result is cached, because converting between time zones is slow. */
  #nextRun({ lastAt }: ScheduleState): Run {
    if (this.#next?.lastAt !== lastAt)
      this.#next = {
        lastAt,
        runAt: this.#terms.cron.nextRun(new Date(lastAt))?.getTime() ?? NEVER,
      };
    return this.#next;
  }

  /** Creates the schedule if it is new, applies the changes, and returns its state. */
  async #write(changes: readonly StatementInput[]): Promise<ScheduleState> {
    const { db } = this.#parts;
    const { id } = this.#terms;
    const statements = [
      { sql: sql.REGISTER_SCHEDULE, args: { id } },
      ...changes,
      { sql: sql.READ_SCHEDULE, args: { id } },
    ];
    const results = await sql.withJobTables(db, () => db.batch<object>(statements));
    return results.at(-1)?.rows[0] as ScheduleState;
  }
}

/** The first run after the schedule last added a job. */
interface Run {
  readonly lastAt: number;
  readonly runAt: number;
}

interface ScheduleState {
  readonly lastAt: number;
  readonly now: number;
  /** Those of the instance that started last, or null if it did not store them. */
  readonly pattern: string | null;
  readonly timezone: string | null;
}

/** Whether the stored pattern is valid, and has no run that is due. */
function isUpToDate({ pattern, timezone, lastAt, now }: ScheduleState): boolean {
  try {
    const next = parsePattern(pattern ?? "", timezone ?? "").nextRun(new Date(lastAt));
    return next === null || next.getTime() > now;
  } catch {
    return false;
  }
}

function parsePattern(pattern: string, timezone: string): Cron {
  try {
    new Intl.DateTimeFormat("en", { timeZone: timezone }).format();
  } catch {
    throw invalid("timezone", `must be an IANA time zone such as Europe/Lisbon, not ${timezone}`);
  }
  try {
    // Croner would treat it as a single date.
    if (pattern.includes(":")) throw new Error("to run a job once, add it with runAt");
    const cron = new Cron(pattern, { timezone });
    if (cron.nextRun() === null) throw new Error("it matches no future time");
    return cron;
  } catch (error) {
    throw invalid("pattern", `is not a valid cron pattern: ${messageOf(error)}`);
  }
}
