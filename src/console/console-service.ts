/**
 * The console's endpoints: a JSON layer over the clients that the CLI uses. The nodes decide what
 * each caller may do.
 */

import * as v from "valibot";
import { explainStatement } from "../client/database/statement-plan.ts";
import { measureTables } from "../client/database/table-sizes.ts";
import type { Database } from "../client/index.ts";
import { checkDatabaseName, MAIN } from "../model/databases.ts";
import { BalsaError, failure, toError, toFailure } from "../model/errors.ts";
import { CONSISTENCIES } from "../model/statement.ts";
import { STATEMENT_ORDERS } from "../model/statement-columns.ts";
import { ANONYMOUS, permissionDenied } from "../model/users.ts";
import { BOOLEAN, integer, oneOf, parseStrictOptions, STRING } from "../model/validation.ts";
import { packageVersion } from "../std/package-files.ts";
import { Jobs } from "../toolkit/jobs/index.ts";
import { JOB_STATES } from "../toolkit/jobs/job.ts";
import type { CallerClients, ClientLease, ClientPool } from "./caller-clients.ts";
import {
  activityOf,
  backupsOf,
  describeCluster,
  restoreCommand,
  statementsOf,
} from "./cluster-state.ts";
import {
  type AnswerPiece,
  type ConsoleBackend,
  type ConsoleCall,
  type ConsoleCaller,
  errorPiece,
  jsonPiece,
} from "./console-answer.ts";
import type { ConsoleCalls, FaultAction, Playground } from "./protocol.ts";
import {
  countsOf,
  csvOf,
  isQuery,
  jobsOf,
  planOf,
  rowsOf,
  runSql,
  schemaOf,
  watchSql,
} from "./sql-calls.ts";

/** The failure buttons of `balsa cluster`. */
export interface PlaygroundControls {
  state(): Playground;
  fault(node: number, action: FaultAction): Promise<void>;
  /** @param lease the clients that the load writes through, which it releases when it ends */
  startLoad(lease: ClientLease): Promise<void>;
  stopLoad(): void;
}

/** The process that serves the console. */
export type ConsoleHost =
  | { readonly node: number; readonly playground: null }
  | { readonly node: null; readonly playground: PlaygroundControls };

interface Context extends Pick<CallerClients, "admin" | "poller"> {
  readonly clients: CallerClients;
  readonly signal: AbortSignal;
  readonly caller: ConsoleCaller;
  /** The database that the request names. Its calls are cancelled when the request is aborted. */
  readonly db: Database;
  /** Validates the request's fields. @throws BalsaError INVALID_ARGUMENT */
  fields<T extends v.ObjectEntries>(entries: T): ReturnType<typeof parseStrictOptions<T>>;
}

type Calls<Name extends keyof ConsoleCalls> = {
  readonly [name in Name]: (context: Context) => Promise<ConsoleCalls[name]["response"]>;
};

const ID = integer(0, Number.MAX_SAFE_INTEGER);
const SESSION = v.exactOptional(integer(1, Number.MAX_SAFE_INTEGER));
const ROWS = integer(1, 10_000);
/** The last moment that a Date can represent. */
const TIME = integer(0, 8.64e15);
const SEARCH = {
  text: v.optional(STRING),
  table: v.optional(STRING),
  inDatabase: v.optional(STRING),
  sinceMs: v.optional(TIME),
  untilMs: v.optional(TIME),
  parameters: v.optional(BOOLEAN),
  before: v.optional(ID),
};
const WRITES_SHOWN = 50;
const QUERY = { sql: STRING, consistency: v.optional(oneOf(CONSISTENCIES), "linearizable") };
const SQL = { ...QUERY, maxRows: v.optional(ROWS, 1_000) };
/**
 * Limits how much of a response a node's main thread holds for a slow client. It never splits a
 * character.
 */
const SLICE = /.{1,32768}/gsu;
const FAULTS: readonly FaultAction[] = ["kill", "restart", "pause", "resume", "isolate", "heal"];

export class ConsoleService implements ConsoleBackend {
  readonly #pool: ClientPool;
  readonly #calls: ReadonlyMap<string, (context: Context) => Promise<unknown>>;

  constructor(pool: ClientPool, host: ConsoleHost) {
    this.#pool = pool;
    const buttons = host.playground === null ? {} : playgroundCalls(host.playground, pool);
    this.#calls = new Map(Object.entries({ ...commonCalls(host, pool), ...buttons }));
  }

  async *answer(
    { name, body, caller }: ConsoleCall,
    signal: AbortSignal,
  ): AsyncGenerator<AnswerPiece, void> {
    const { clients, release } = this.#pool.lease(caller.delegation);
    let hasStarted = false;
    try {
      const { database = MAIN, ...request } = parseBody(body);
      const { admin, poller } = clients;
      const db = clients
        .database(caller.clientAddress)
        .database(checkDatabaseName(database))
        .with({ signal });
      const fields: Context["fields"] = (entries) => parseStrictOptions(name, entries, request);
      const context = { admin, poller, clients, signal, caller, db, fields };
      for await (const piece of this.#pieces(name, context)) {
        hasStarted = true;
        for (const [text] of piece.text.matchAll(SLICE)) yield { ...piece, text };
      }
    } catch (error) {
      if (hasStarted) throw error;
      yield errorPiece(toFailure(error));
    } finally {
      release();
    }
  }

  close(): Promise<void> {
    return this.#pool.close();
  }

  async *#pieces(name: string, context: Context): AsyncGenerator<AnswerPiece, void> {
    const { db, fields } = context;
    const call = this.#calls.get(name);
    if (call !== undefined) yield jsonPiece(await call(context));
    else if (name === "csv") {
      for await (const text of csvOf(db, fields(QUERY)))
        yield { status: 200, type: "text/csv", text };
    } else if (name === "watch") {
      for await (const event of watchSql(db, fields(SQL))) {
        yield { status: 200, type: "application/x-ndjson", text: `${JSON.stringify(event)}\n` };
      }
    } else yield errorPiece(failure("REFUSED", "this console has no such endpoint"), 404);
  }
}

const ACTIVITY_CALLS: Calls<
  "activity" | "cancel" | "statements" | "reset-statements" | "statement-plan"
> = {
  activity: ({ poller }) => activityOf(poller),
  cancel: async ({ admin, fields }) => {
    await admin.cancel(fields({ id: STRING }).id);
    return {};
  },
  statements: ({ poller, db, fields }) => {
    const { sort, allDatabases } = fields({
      sort: oneOf(STATEMENT_ORDERS),
      allDatabases: BOOLEAN,
    });
    return statementsOf(poller, { sort, database: allDatabases ? undefined : db.databaseName });
  },
  "reset-statements": async ({ admin }) => {
    const [failed] = (await admin.resetStatements()).missing;
    if (failed === undefined) return {};
    throw new BalsaError(
      "UNAVAILABLE",
      `node ${failed.node} was not reset: ${failed.error.message}`,
    );
  },
  "statement-plan": ({ db, signal, fields }) => {
    const { text, inDatabase } = fields({ text: STRING, inDatabase: STRING });
    return explainStatement(db.database(inDatabase).with({ signal }), text);
  },
};

function commonCalls(
  { node, playground }: ConsoleHost,
  { endpoints }: ClientPool,
): Calls<Exclude<keyof ConsoleCalls, "fault" | "load">> {
  const version = packageVersion("balsa");
  return {
    session: async ({ caller: { user, role } }) => {
      return {
        user: user === ANONYMOUS ? null : user,
        role,
        node,
        hasPlayground: playground !== null,
        version,
      };
    },
    cluster: async ({ poller }) => {
      const cluster = describeCluster(await poller.status(), endpoints, playground !== null);
      return { ...cluster, playground: playground?.state() ?? null };
    },
    transfer: async ({ admin, fields }) => ({
      leader: await admin.transferLeadership(fields({ to: ID }).to),
    }),
    databases: async ({ db }) => ({ names: await db.databases.list({ consistency: "session" }) }),
    "database-status": async ({ db }) => ({
      databases: await db.databases.status({ consistency: "session" }),
    }),
    prepare: async ({ clients, db, fields }) => {
      const { sql } = fields({ sql: v.exactOptional(STRING) });
      return sql !== undefined && isQuery(sql)
        ? {}
        : { session: await clients.reserveSession(db.databaseName) };
    },
    sql: (context) => {
      const { session, ...request } = context.fields({ ...SQL, session: SESSION });
      return inSession(context, session, (db) => runSql(db, request));
    },
    plan: async ({ db, fields }) => ({ steps: await planOf(db, fields({ sql: STRING }).sql) }),
    schema: async ({ db }) => ({ tables: await schemaOf(db) }),
    counts: async ({ db, fields }) => {
      const { tables, max } = fields({
        tables: v.pipe(v.array(STRING), v.maxLength(200)),
        max: ID,
      });
      return { counts: await countsOf(db, tables, max) };
    },
    sizes: ({ db }) => measureTables(db),
    rows: ({ db, fields }) => {
      const orderBy = v.exactOptional(v.object({ column: ID, descending: BOOLEAN }));
      return rowsOf(db, fields({ table: STRING, offset: ID, limit: ROWS, orderBy }));
    },
    ...ACTIVITY_CALLS,
    jobs: ({ db, fields }) => {
      const state = v.exactOptional(oneOf(JOB_STATES));
      return jobsOf(
        db,
        fields({ name: v.exactOptional(STRING), state, before: v.exactOptional(ID) }),
      );
    },
    job: async (context) => {
      const { id, action, session } = context.fields({
        id: ID,
        action: oneOf(["retry", "cancel"] as const),
        session: SESSION,
      });
      return { changed: await inSession(context, session, (db) => new Jobs(db)[action](id)) };
    },
    backups: ({ admin }) => backupsOf(admin),
    "search-archive": async ({ admin, fields }) => {
      const { inDatabase: database, ...query } = fields(SEARCH);
      const page = await admin.searchArchive({ ...query, database, limit: WRITES_SHOWN });
      const { writes, problems, continueBefore = null } = page;
      return { writes: [...writes], problems: [...problems], continueBefore };
    },
    "restore-command": ({ admin, db, fields }) =>
      restoreCommand(admin, db.databaseName, fields({ atMs: TIME }).atMs),
  };
}

function inSession<T>(
  { db, clients, caller, signal }: Context,
  session: number | undefined,
  run: (db: Database) => Promise<T>,
): Promise<T> {
  if (session === undefined) return run(db);
  return clients.inSession(session, db.databaseName, caller.clientAddress, (own) =>
    run(own.with({ signal })),
  );
}

/**
 * These are the only calls that no node can authorize, because they act on the nodes' processes.
 */
function playgroundCalls(
  playground: PlaygroundControls,
  pool: ClientPool,
): Calls<"fault" | "load"> {
  const authorize = ({ user, role }: ConsoleCaller) => {
    if (role !== "admin") throw toError(permissionDenied(user, "admin"));
  };
  return {
    fault: async ({ caller, fields }) => {
      authorize(caller);
      const { node, action } = fields({ node: ID, action: oneOf(FAULTS) });
      await playground.fault(node, action);
      return playground.state();
    },
    load: async ({ caller, fields }) => {
      authorize(caller);
      if (fields({ running: BOOLEAN }).running)
        await playground.startLoad(pool.lease(caller.delegation));
      else playground.stopLoad();
      return playground.state();
    },
  };
}

function parseBody(body: string): { readonly database?: unknown } {
  try {
    const value: unknown = JSON.parse(body);
    if (typeof value === "object" && value !== null && !Array.isArray(value)) return value;
  } catch {
    // Reported below.
  }
  throw new BalsaError("INVALID_ARGUMENT", "the body must be a JSON object");
}
