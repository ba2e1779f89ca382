/**
 * The job tables and the statements that read and write them (docs/decisions/writes.md#jobs).
 *
 * Times are milliseconds of log time. Searches name their index, because the distribution of states
 * changes constantly.
 */

import type { Database, Transaction } from "../../client/index.ts";
import { messageOf } from "../../std/error-message.ts";
import { JOB_STATES } from "./job.ts";

export const ATTEMPTS_DEFAULT = 20;
export const PAYLOAD_BYTES_MAX = 128 * 1024;
/**
 * Maximum size of the payloads in one claim. All workers of a client share its 16 MiB of
 * unacknowledged results.
 */
const CLAIM_BYTES_MAX = 4 * PAYLOAD_BYTES_MAX;
/** Maximum number of jobs that one request claims or reports. */
export const BATCH_JOBS = 250;
/** Maximum number of rows that one maintenance statement changes. */
export const MAINTENANCE_ROWS = 1_000;
/**
 * A job is suspected of crashing its worker after this many of its leases have expired in a row.
 */
export const LOSSES_TO_SUSPECT = 2;
/** After this many, it runs alone in its process, where another expired lease makes it fail. */
export const LOSSES_TO_ISOLATE = 4;

const CLOCK = "CAST(round(unixepoch('subsec') * 1000) AS INTEGER)";
/** A subquery is evaluated once per statement instead of once per row. */
const NOW = `(SELECT ${CLOCK})`;
const IS_SUSPECT = `(losses >= ${LOSSES_TO_SUSPECT})`;

/**
 * `token` is random for each claim, so it identifies an attempt even if a restore causes ids to be
 * reused.
 * Until `turn_ends_at`, the attempt's process starts no other job. `alone` means that none was
 * running either.
 * The triggers apply a `run_at` that is set with SQL.
 */
const JOB_TABLES = `
CREATE TABLE IF NOT EXISTS db_job (
  id INTEGER PRIMARY KEY AUTOINCREMENT,
  name TEXT NOT NULL,
  key TEXT,
  state TEXT NOT NULL DEFAULT 'waiting' CHECK (${JOB_STATES.map((state) => `state = '${state}'`).join(" OR ")}),
  priority INTEGER NOT NULL DEFAULT 0 CHECK (priority BETWEEN -1000000 AND 1000000),
  max_attempts INTEGER NOT NULL DEFAULT ${ATTEMPTS_DEFAULT} CHECK (max_attempts BETWEEN 1 AND 1000000),
  failures INTEGER NOT NULL DEFAULT 0,
  losses INTEGER NOT NULL DEFAULT 0,
  token INTEGER NOT NULL DEFAULT 0,
  overdue INTEGER NOT NULL DEFAULT 0,
  turn_ends_at INTEGER,
  alone INTEGER NOT NULL DEFAULT 0,
  run_at INTEGER NOT NULL DEFAULT (${CLOCK}) CHECK (run_at BETWEEN -8.64e15 AND 8.64e15),
  due_at INTEGER CHECK ((due_at IS NOT NULL) = (state IN ('delayed', 'running'))),
  finished_at INTEGER,
  progress REAL,
  error TEXT,
  payload TEXT NOT NULL DEFAULT 'null'
    CHECK (typeof(payload) = 'text' AND json_valid(payload) AND NOT instr(payload, char(0))
      AND length(CAST(payload AS BLOB)) <= ${PAYLOAD_BYTES_MAX})
);
CREATE UNIQUE INDEX IF NOT EXISTS db_job_key ON db_job(name, key) WHERE key IS NOT NULL;
CREATE INDEX IF NOT EXISTS db_job_waiting ON db_job(name, ${IS_SUSPECT}, priority DESC, id) WHERE state = 'waiting';
CREATE INDEX IF NOT EXISTS db_job_due ON db_job(name, state, due_at) WHERE due_at IS NOT NULL;
CREATE INDEX IF NOT EXISTS db_job_finished ON db_job(name, state, finished_at) WHERE finished_at IS NOT NULL;
CREATE TRIGGER IF NOT EXISTS db_job_delay AFTER INSERT ON db_job WHEN new.state = 'waiting' AND new.run_at > ${CLOCK}
BEGIN UPDATE db_job SET state = 'delayed', due_at = run_at WHERE id = new.id; END;
CREATE TRIGGER IF NOT EXISTS db_job_reschedule AFTER UPDATE OF run_at ON db_job
WHEN new.state IN ('waiting', 'delayed') AND new.run_at <> old.run_at AND new.due_at IS old.due_at
BEGIN UPDATE db_job SET state = iif(run_at > ${CLOCK}, 'delayed', 'waiting'), due_at = iif(run_at > ${CLOCK}, run_at, NULL)
WHERE id = new.id; END;
CREATE TABLE IF NOT EXISTS db_job_schedule (
  id TEXT PRIMARY KEY NOT NULL,
  last_at INTEGER NOT NULL
);
CREATE TABLE IF NOT EXISTS db_job_pattern (
  id TEXT PRIMARY KEY NOT NULL,
  pattern TEXT NOT NULL,
  timezone TEXT NOT NULL
);
`;

/** Tables from an earlier release lack the triggers, of which this is the latest. */
export const FIND_TRIGGER = "SELECT 1 FROM sqlite_schema WHERE name = 'db_job_reschedule'";

export function isWithoutJobTables(error: unknown): boolean {
  return /^no such (table|index): db_job/.test(messageOf(error));
}

export function ignoreMissingTables(error: unknown): null {
  if (isWithoutJobTables(error)) return null;
  throw error;
}

export async function createJobTables(target: Database | Transaction): Promise<void> {
  await target.exec(JOB_TABLES);
}

/** Calls `run`. If the tables do not exist, creates them and calls it again. */
export async function withJobTables<T>(
  target: Database | Transaction,
  run: () => Promise<T>,
): Promise<T> {
  try {
    return await run();
  } catch (error) {
    if (!isWithoutJobTables(error)) throw error;
    await createJobTables(target);
    return await run();
  }
}

// --- adding and managing -------------------------------------------------------------------------

/**
 * :jobs is a JSON array of [key, priority, maxAttempts, runAt, delayMs, payload]. Ids increase in
 * that order.
 */
const INSERT = `INSERT INTO db_job(name, key, priority, max_attempts, run_at, state, due_at, payload)
SELECT :name, value ->> 0, value ->> 1, value ->> 2, at, iif(at > ${NOW}, 'delayed', 'waiting'),
  iif(at > ${NOW}, at, NULL), value ->> 5
FROM (SELECT key AS position, value, coalesce(value ->> 3, ${NOW} + (value ->> 4)) AS at FROM json_each(:jobs))
WHERE true ORDER BY position`;

export const ADD = `${INSERT} ON CONFLICT DO NOTHING RETURNING id, key`;

const REPLACED = "'a newer job has replaced this one'";
const IS_REPLACED = `instr(error, ${REPLACED}) IS 1`;

/**
 * :keys is a JSON array of keys. It keeps a running job from starting again, which could be after
 * its replacement.
 */
export const SUPERSEDE = `UPDATE db_job SET error = ${REPLACED} WHERE id IN (
  SELECT db_job.id FROM json_each(:keys) CROSS JOIN db_job INDEXED BY db_job_key
  WHERE name = :name AND db_job.key = value AND state = 'running')`;

/** :keys is a JSON array of [key, the states in which a job gives it up]. */
export const FREE_KEYS = `UPDATE db_job SET key = NULL WHERE id IN (
  SELECT db_job.id FROM json_each(:keys) CROSS JOIN db_job INDEXED BY db_job_key
  WHERE name = :name AND db_job.key = value ->> 0
    AND (instr(value ->> 1, state) OR instr(value ->> 1, 'retrying') AND failures + losses > 0))`;

/**
 * Follows FREE_KEYS and ADD, so each key belongs to a job that has not started. It changes `token`
 * as RETRY does.
 */
export const REPLACE = `${INSERT} ON CONFLICT (name, key) WHERE key IS NOT NULL DO UPDATE
SET priority = excluded.priority, max_attempts = excluded.max_attempts, run_at = excluded.run_at, state = excluded.state,
  due_at = excluded.due_at, payload = excluded.payload, failures = 0, token = token + 1, progress = NULL`;

export const FIND_KEYS = `SELECT db_job.id, db_job.key FROM json_each(:keys) CROSS JOIN db_job INDEXED BY db_job_key
WHERE name = :name AND db_job.key = value`;

const JOB_COLUMNS =
  "id, name, payload, key, max_attempts AS maxAttempts, run_at AS runAt, failures";
const INFO = `SELECT ${JOB_COLUMNS}, state, priority, progress, error, due_at AS dueAt, finished_at AS finishedAt FROM db_job`;

export const GET = `${INFO} WHERE id = :id`;

export const LIST = `${INFO} WHERE id < :before AND name = coalesce(:name, name) AND state = coalesce(:state, state)
ORDER BY id DESC LIMIT :limit`;

export const COUNT = "SELECT name, state, count(*) AS count FROM db_job GROUP BY name, state";

export const CANCEL = `UPDATE db_job SET state = 'cancelled', due_at = NULL, finished_at = ${NOW}
WHERE id = :id AND state IN ('delayed', 'waiting', 'running')`;

/** Changes `token` so that the result of STATUS changes, which wakes the workers. */
export const RETRY = `UPDATE db_job SET state = 'waiting', due_at = NULL, finished_at = NULL, failures = 0, losses = 0,
  token = token + 1, progress = NULL, error = iif(${IS_REPLACED}, NULL, error)
WHERE id = :id AND state IN ('delayed', 'failed', 'cancelled')`;

// --- working -------------------------------------------------------------------------------------

/**
 * :skipped is a JSON array of the jobs whose changes were rejected. :only is null, or an array of
 * the jobs to change.
 */
const NOT_SKIPPED = "id NOT IN (SELECT value FROM json_each(:skipped))";
const IS_SELECTED = "(:only IS NULL OR +id IN (SELECT value FROM json_each(:only)))";

const waiting = (isSuspect: string) => `FROM db_job INDEXED BY db_job_waiting
  WHERE name = :name AND state = 'waiting' AND ${IS_SUSPECT} = ${isSuspect} AND ${NOT_SKIPPED}
  ORDER BY priority DESC, id`;

const due = (state: string) => `FROM db_job INDEXED BY db_job_due
  WHERE name = :name AND state = '${state}' AND due_at IS NOT NULL AND ${NOT_SKIPPED}`;

const finished = (state: string) => `FROM db_job INDEXED BY db_job_finished
  WHERE name = :name AND state = '${state}' AND finished_at IS NOT NULL`;

const RETENTION = [
  ["completed", ":keepCompletedMs"],
  ["failed", ":keepFailedMs"],
  ["cancelled", ":keepFailedMs"],
] as const;

export const CLAIM = `UPDATE db_job SET state = 'running', token = :token, due_at = ${NOW} + :leaseMs, overdue = 0,
  progress = NULL, turn_ends_at = NULL
WHERE ${IS_SELECTED} AND id IN (SELECT id FROM (
  SELECT id, sum(bytes) OVER (ROWS UNBOUNDED PRECEDING) AS total
  FROM (SELECT id, octet_length(payload) AS bytes ${waiting(":isSuspect")} LIMIT :count)
) WHERE total <= ${CLAIM_BYTES_MAX})
RETURNING ${JOB_COLUMNS}, priority, token, losses`;

/** The fence for one attempt, and for a JSON array of [id, token]. */
const IS_HELD = "id = :id AND token = :token AND state = 'running'";
const ARE_HELD = `id IN (SELECT value ->> 0 FROM json_each(:attempts)) AND state = 'running'
  AND (+id, token) IN (SELECT value ->> 0, value ->> 1 FROM json_each(:attempts))`;

const SET_COMPLETED = `SET state = 'completed', due_at = NULL, progress = 1, finished_at = ${NOW},
  error = nullif(error, ${REPLACED})`;

export const COMPLETE = `UPDATE db_job ${SET_COMPLETED} WHERE ${ARE_HELD}`;

/**
 * Completes a job in an ORM's transaction. ORMs differ in how they bind parameters and report
 * changes, so this statement has no parameters, and violates a constraint unless the attempt holds
 * the job.
 */
export function completeOrFail(id: number, token: number): string {
  return `INSERT INTO db_job(id, name, state)
VALUES (${id}, '', (SELECT 'completed' FROM db_job WHERE id = ${id} AND token = ${token} AND state = 'running'))
ON CONFLICT (id) DO UPDATE ${SET_COMPLETED}`;
}

export const NOT_HELD = /NOT NULL constraint failed: db_job\.state/;

export const RELEASE = `UPDATE db_job SET state = iif(${IS_REPLACED}, 'cancelled', 'waiting'), due_at = NULL, losses = 0,
  finished_at = iif(${IS_REPLACED}, ${NOW}, NULL)
WHERE ${ARE_HELD}`;

/** A handler can also throw after it has completed its job. */
export const STORE_ERROR = `UPDATE db_job SET error = iif(${IS_REPLACED}, concat_ws(': ', ${REPLACED}, :error), :error)
WHERE id = :id AND token = :token AND state IN ('running', 'completed')`;

/** :delayMs is null after a permanent failure. */
const MAY_RETRY = `failures + 1 < max_attempts AND :delayMs IS NOT NULL AND NOT ${IS_REPLACED}`;

export const FAIL = `UPDATE db_job SET failures = failures + 1, losses = 0,
  state = iif(${MAY_RETRY}, 'delayed', iif(${IS_REPLACED}, 'cancelled', 'failed')),
  due_at = iif(${MAY_RETRY}, ${NOW} + :delayMs, NULL),
  finished_at = iif(${MAY_RETRY}, NULL, ${NOW})
WHERE ${IS_HELD}`;

export const PROGRESS = `UPDATE db_job SET progress = :progress WHERE ${IS_HELD}`;

export const RENEW = `UPDATE db_job SET due_at = ${NOW} + :leaseMs, overdue = 0
WHERE ${ARE_HELD} AND ${NOT_SKIPPED} AND ${IS_SELECTED}`;

export const START_TURN = `UPDATE db_job SET turn_ends_at = ${NOW} + :turnMs, alone = :isAlone WHERE ${IS_HELD}`;

/**
 * Returns the positions of the attempts that have lost their job. A handler may continue after
 * completing its job.
 */
export const LOST = `SELECT attempt.key AS position FROM json_each(:attempts) AS attempt WHERE NOT EXISTS (
  SELECT 1 FROM db_job WHERE id = value ->> 0 AND token = value ->> 1 AND state IN ('running', 'completed'))`;

const LEASE_ERROR =
  "the lease expired: the worker crashed, lost its connection, or blocked its event loop for longer than leaseMs";

const TO_EXPIRE = `SELECT id ${due("running")} AND due_at <= ${NOW} AND overdue LIMIT ${MAINTENANCE_ROWS}`;
const TO_MARK = `SELECT id ${due("running")} AND due_at <= ${NOW} AND NOT overdue LIMIT ${MAINTENANCE_ROWS}`;
const TO_PROMOTE = `SELECT id ${due("delayed")} AND due_at <= ${NOW} ORDER BY due_at LIMIT ${MAINTENANCE_ROWS}`;

const IS_CULPRIT = "turn_ends_at IS NOT NULL AND alone";
/**
 * A job that outlived its turn restarts later, so that the job that started after it gets a turn
 * alone.
 */
const MUST_YIELD = `turn_ends_at IS NULL AND losses >= ${LOSSES_TO_ISOLATE}`;

export const EXPIRE = `UPDATE db_job SET losses = losses + 1, error = iif(${IS_REPLACED}, error, '${LEASE_ERROR}'),
  state = CASE WHEN ${IS_REPLACED} THEN 'cancelled' WHEN ${IS_CULPRIT} THEN 'failed' WHEN ${MUST_YIELD} THEN 'delayed'
    ELSE 'waiting' END,
  due_at = iif(${MUST_YIELD} AND NOT ${IS_REPLACED}, ${NOW} + :leaseMs, NULL),
  finished_at = iif(${IS_CULPRIT} OR ${IS_REPLACED}, ${NOW}, NULL)
WHERE ${IS_SELECTED} AND id IN (${TO_EXPIRE})`;

/**
 * Extends an expired lease once, because an outage or a long transaction may have blocked its
 * renewal.
 * A turn that ended before the lease is no evidence against the job, and is cleared.
 */
export const MARK_OVERDUE = `UPDATE db_job SET overdue = 1, due_at = ${NOW} + :renewalMs,
  turn_ends_at = iif(due_at <= turn_ends_at, turn_ends_at, NULL)
WHERE ${IS_SELECTED} AND id IN (${TO_MARK})`;

export const PROMOTE = `UPDATE db_job SET state = 'waiting', due_at = NULL WHERE ${IS_SELECTED} AND id IN (${TO_PROMOTE})`;

/** The jobs that a round may change, apart from those that its worker holds. */
export const CANDIDATES = [
  TO_EXPIRE,
  TO_MARK,
  TO_PROMOTE,
  `SELECT id ${waiting("0")} LIMIT ${BATCH_JOBS}`,
  `SELECT id ${waiting("1")} LIMIT 1`,
]
  .map((select) => `SELECT id FROM (${select})`)
  .join(" UNION ALL ");

/** The jobs whose maintenance was due at :now. */
export const OVERDUE = ["delayed", "running"]
  .map((state) => `SELECT id FROM (SELECT id ${due(state)} AND due_at <= :now LIMIT ${BATCH_JOBS})`)
  .join(" UNION ALL ");

const expired = RETENTION.map(([state, keepMs]) => {
  return `SELECT id ${finished(state)} AND finished_at <= ${NOW} - ${keepMs}`;
});

export const PRUNE = `DELETE FROM db_job WHERE id IN (${expired.join(" UNION ALL ")} LIMIT :count)`;

const dueTimes = ["delayed", "running"].map((state) => `SELECT min(due_at) AS at ${due(state)}`);

/**
 * What there is to do for one job name. A live query skips results that equal the previous one, so
 * `next` and `suspect` identify the first job instead of being booleans.
 */
export const STATUS = `SELECT (SELECT id || '.' || token ${waiting("0")} LIMIT 1) AS next,
  (SELECT id || '.' || token ${waiting("1")} LIMIT 1) AS suspect,
  (SELECT min(at) FROM (${dueTimes.join(" UNION ALL ")})) AS dueAt`;

const pruneTimes = RETENTION.map(([state, keepMs]) => {
  return `SELECT (SELECT min(finished_at) ${finished(state)}) + ${keepMs} AS at`;
});

/** STATUS with the time, and the end of the first retention period. */
export const TIMED_STATUS = `${STATUS}, ${CLOCK} AS now,
  (SELECT min(at) FROM (${pruneTimes.join(" UNION ALL ")})) AS pruneAt`;

// --- schedules -----------------------------------------------------------------------------------

/** A schedule whose time is not between the years 1970 and 3000 starts again as if it were new. */
const HAS_VALID_TIME = `last_at BETWEEN 0 AND ${Date.UTC(3000, 0)}`;

export const REGISTER_SCHEDULE = `INSERT INTO db_job_schedule(id, last_at) VALUES (:id, ${NOW})
ON CONFLICT DO UPDATE SET last_at = excluded.last_at WHERE NOT ${HAS_VALID_TIME}`;

/**
 * True if the run at :runAt is due, and no other instance has advanced the schedule since :lastAt
 * was read.
 */
const IS_RUN_DUE = `id = :id AND last_at = :lastAt AND :runAt <= ${NOW}`;

export const ADD_SCHEDULED = `INSERT INTO db_job(name, payload, priority, max_attempts, run_at)
SELECT :name, :payload, :priority, :maxAttempts, :runAt FROM db_job_schedule WHERE ${IS_RUN_DUE}`;

export const ADVANCE_SCHEDULE = `UPDATE db_job_schedule SET last_at = ${NOW} WHERE ${IS_RUN_DUE}`;

export const STORE_PATTERN = "REPLACE INTO db_job_pattern VALUES (:id, :pattern, :timezone)";

/** Skips the runs up to :now, unless another instance has advanced the schedule. */
export const RESTART_SCHEDULE =
  "UPDATE db_job_schedule SET last_at = :now WHERE id = :id AND last_at = :lastAt AND last_at < :now";

export const READ_SCHEDULE = `SELECT last_at AS lastAt, ${CLOCK} AS now, pattern, timezone
FROM db_job_schedule LEFT JOIN db_job_pattern USING (id) WHERE id = :id AND ${HAS_VALID_TIME}`;
