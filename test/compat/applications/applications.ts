/**
 * Runs npm applications through a life cycle on both a three-node cluster and a plain file, and
 * compares results and rows.
 *
 * programs/life-cycle.mjs defines the steps, and the other programs in that folder are the
 * applications. They run on Node 24.
 */

import { deepStrictEqual, ok } from "node:assert";
import { fork } from "node:child_process";
import { once } from "node:events";
import { cpSync, mkdirSync, rmSync, symlinkSync } from "node:fs";
import { dirname, join } from "node:path";
import Sqlite from "better-sqlite3";
import manifest from "../../../package.json" with { type: "json" };
import { TestCluster } from "../../../src/testing/cluster.ts";
import { storedRows } from "../../support/data/stored-rows.ts";
import { cachedPackages, NODE_24 } from "../../support/programs/npm-packages.ts";
import { type Tally, tallyComparisons } from "../tally.ts";

const ROOT = join(import.meta.dirname, "../../..");
const TIMEOUT_MS = 300_000;
/** Two child rows for each post that life-cycle.mjs creates. */
const CHILD_ROWS = 80;

const PACKAGES = [
  ...[NODE_24.packages[0], "better-sqlite3@13.2.0", "sqlite3@6.0.1", "@libsql/client@0.18.0"],
  ...["payload@3.90.2", "@payloadcms/db-sqlite@3.90.2", "graphql@16.15.0"],
  ...["@mikro-orm/core@7.2.5", "@mikro-orm/libsql@7.2.5", "better-auth@1.7.30", "kysely@0.29.6"],
  ...["drizzle-kit@0.31.11", "drizzle-orm@0.45.4", "sequelize@6.37.8", "typeorm@1.1.4"],
  ...["prisma@7.10.1", "@prisma/client@7.10.1", "@prisma/adapter-better-sqlite3@7.10.1"],
  ...["@adonisjs/lucid@22.4.2", "@adonisjs/core@7.5.2", "luxon@3.7.2", "@libsql/sqlite3@0.3.1"],
];

interface Application {
  /** The display name. In lowercase, it is also the name of the program. */
  readonly name: string;
  /** The child table, which references the table that version 2 alters. */
  readonly children: string;
  /** Columns that hold timestamps or random values. Only their types are compared. */
  readonly varying?: RegExp;
  /** Tables to leave out of the comparison: the migration history, which the file does not have. */
  readonly ignored?: readonly string[];
  /** Options for Node in the run on the cluster. */
  readonly execArgv?: string[];
}

export const APPLICATIONS: readonly Application[] = [
  { name: "Payload", children: "posts_tags", varying: /_at$/ },
  { name: "MikroORM", children: "tag" },
  { name: "Better Auth", children: "session", varying: /At$|\.token$/ },
  { name: "drizzle-kit", children: "tag" },
  { name: "Prisma", children: "Tag", ignored: ["db_migration", "_prisma_migrations"] },
  { name: "Sequelize", children: "tags", varying: /At$/ },
  { name: "TypeORM", children: "tag" },
  {
    name: "Lucid",
    children: "tags",
    varying: /\.migration_time$/,
    execArgv: ["--import", "balsa/register"],
  },
];

/** Installs the packages unless they are cached, and adds this build of Balsa next to them. */
async function install(): Promise<string> {
  console.log("--- installing the applications; the first time takes a few minutes");
  const dir = await cachedPackages("applications", PACKAGES);
  // Copy Balsa instead of linking it, so that its adapters import the same classes as the
  // applications.
  const balsa = join(dir, "node_modules/balsa");
  rmSync(balsa, { recursive: true, force: true });
  for (const name of ["package.json", "dist", "proto/balsa"]) {
    cpSync(join(ROOT, name), join(balsa, name), { recursive: true });
  }
  // The applications use other versions of Balsa's dependencies. Share only their better-sqlite3,
  // which works on Node 24.
  for (const name of Object.keys(manifest.dependencies)) {
    if (name === "better-sqlite3") continue;
    const link = join(balsa, "node_modules", name);
    mkdirSync(dirname(link), { recursive: true });
    symlinkSync(join(ROOT, "node_modules", name), link);
  }
  return dir;
}

/**
 * Runs both versions of an application in a new folder, and returns the results of its final reads.
 */
async function runLifeCycle(
  packages: string,
  name: string,
  place: string,
  target: object,
  kill: () => Promise<unknown>,
  execArgv: string[] = [],
) {
  const cwd = join(packages, "runs", place);
  rmSync(cwd, { recursive: true, force: true });
  mkdirSync(cwd, { recursive: true });
  cpSync(join(import.meta.dirname, "programs"), cwd, { recursive: true });
  const execPath = join(packages, NODE_24.bin, "node");
  const results: unknown[] = [];
  for (const version of ["1", "2"]) {
    const args = [name.toLowerCase().replace(" ", "-"), version, JSON.stringify(target)];
    const child = fork("life-cycle.mjs", args, {
      cwd,
      execPath,
      execArgv,
      silent: true,
      timeout: TIMEOUT_MS,
    });
    let output = "";
    for (const stream of [child.stdout, child.stderr]) {
      stream?.on("data", (chunk) => {
        output += chunk;
      });
    }
    child.on("message", (message) => {
      if (message === "kill") void kill().then(() => child.send("killed", () => {}));
      else results.push(message);
    });
    const [status] = await once(child, "close");
    ok(status === 0, `version ${version} failed on the ${place}:\n${output}`);
  }
  return results;
}

async function compare(
  packages: string,
  { name, children, varying, ignored, execArgv }: Application,
): Promise<void> {
  const cluster = await TestCluster.start();
  try {
    const path = join(cluster.dir, "control.db");
    const expected = await runLifeCycle(packages, name, "file", { file: path }, async () => {});
    const file = new Sqlite(path);
    const rows = await storedRows(file, varying).finally(() => file.close());
    deepStrictEqual(rows[children]?.length, CHILD_ROWS, `the file is missing rows in ${children}`);

    const leader = await cluster.ready();
    // A client with a single URL needs a node that will not be killed.
    const url = `http://${cluster.endpoints.find((endpoint) => endpoint !== leader.endpoint)}`;
    const target = { endpoints: cluster.endpoints, url };
    const results = await runLifeCycle(
      packages,
      name,
      "cluster",
      target,
      () => leader.kill(),
      execArgv,
    );
    deepStrictEqual(results, expected);
    const stored = await storedRows(cluster.connect(), varying, ignored);
    // libSQL's native client changes the case of keywords before it sends a statement.
    for (const each of [stored, rows])
      each["schema"] = each["schema"]?.map((sql) => sql.toLowerCase()).sort() ?? [];
    deepStrictEqual(stored, rows);
  } finally {
    await cluster.stop();
  }
}

/** Runs the applications whose name contains `only`, ignoring case. */
export function runApplications(only: string): Promise<Tally> {
  let packages: Promise<string> | undefined;
  return tallyComparisons(APPLICATIONS, only, async (application) => {
    packages ??= install();
    await compare(await packages, application);
  });
}
