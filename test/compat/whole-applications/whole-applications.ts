/**
 * Installs and uses unchanged applications on a file and on three nodes, kills two leaders, and
 * compares the databases.
 */

import { deepStrictEqual, ok } from "node:assert";
import { execFile } from "node:child_process";
import { cpSync, existsSync, mkdirSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";
import Sqlite from "better-sqlite3";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { readLocalFile } from "../../../src/toolkit/register/placeholder.ts";
import { originals } from "../../e2e/adapters/drivers.ts";
import { storedRows } from "../../support/data/stored-rows.ts";
import { cachedPackages, NODE_24 } from "../../support/programs/npm-packages.ts";
import { type Tally, tallyComparisons } from "../tally.ts";
import { DIRECTUS } from "./directus.ts";
import { GHOST } from "./ghost.ts";
import {
  type ApplicationApi,
  Instance,
  type InstanceOptions,
  type WholeApplication,
} from "./instance.ts";
import { N8N } from "./n8n.ts";
import { NOCODB } from "./nocodb.ts";
import { STRAPI } from "./strapi.ts";
import { UPTIME_KUMA } from "./uptime-kuma.ts";

const ROOT = join(import.meta.dirname, "../../..");
const PRELOAD = ["--import", "balsa/register"];
const NAMES = Array.from({ length: 30 }, (_, n) => `item-${n + 10}`);
/**
 * The leader is killed while the first of these is written, and before the COMMIT of the second.
 */
const [LOAD_MARKER, COMMIT_MARKER] = ["item-15", "item-30"];
const UUID_OR_TIME = /[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}|\d{4}-\d\d-\d\d[T ][\d:.]{8,}/g;

/**
 * Installs the packages unless they are cached, and returns the options of the control, which runs
 * on a file.
 */
async function install({ name, packages, addon }: WholeApplication): Promise<InstanceOptions> {
  console.log(`--- installing ${name}; the first time takes a few minutes`);
  const node = join(await cachedPackages("node-24", [NODE_24.packages[0]]), NODE_24.bin, "node");
  const dir =
    typeof packages === "function"
      ? await packages(node)
      : await cachedPackages(name.toLowerCase().replace(" ", "-"), packages);
  const modules = join(dir, "node_modules");
  // The addon uses Node-API, so one binary serves all controls.
  if (addon !== undefined)
    cpSync(
      (await originals()).resolve("sqlite3/build/Release/node_sqlite3.node"),
      join(modules, addon),
    );
  for (const old of ["runs", "node_modules/balsa"])
    rmSync(join(dir, old), { recursive: true, force: true });
  symlinkSync(ROOT, join(modules, "balsa"));
  return { node, modules, dir: join(dir, "runs/file"), port: await freePorts(2) };
}

async function withServer(
  application: WholeApplication,
  options: InstanceOptions,
  use: (api: ApplicationApi) => Promise<void>,
) {
  const isNew = !existsSync(join(options.dir, "output.log"));
  const instance = new Instance(options);
  try {
    await use(await application.start(instance, isNew));
  } catch (error) {
    throw new Error(
      `${error}\nin ${options.dir}, after this output:\n${instance.log.slice(-3_000)}`,
    );
  } finally {
    await instance.stop();
  }
}

/**
 * Writes while another client reads. There is one writer, so that generated ids can be compared. No
 * request is retried.
 */
async function runLoad(
  api: ApplicationApi,
  duringWrite?: (name: string) => Promise<void>,
): Promise<void> {
  let isWriting = true;
  const write = async () => {
    for (const name of NAMES) await Promise.all([api.add(name), duringWrite?.(name)]);
    isWriting = false;
  };
  const read = async () => {
    while (isWriting) await api.list();
  };
  await Promise.all([write(), read()]);
  deepStrictEqual((await api.list()).sort(), NAMES);
  await api.finish(NAMES);
}

/**
 * Runs the commands of the guide, and returns the URL. If none is needed, the preload creates the
 * database.
 */
async function prepareDatabase(
  cluster: TestCluster,
  name: string,
  { editsSchema }: WholeApplication,
  file?: string,
) {
  const env = { ...process.env, BALSA_URL: cluster.url };
  const balsa = (...args: string[]) =>
    promisify(execFile)(join(ROOT, "dist/cli/main.js"), args, { env });
  if (file || editsSchema)
    await balsa("database", ...(file ? ["import", name, file] : ["create", name]));
  if (editsSchema) await balsa("setting", "allow_writable_schema", "on", "--database", name);
  return `${cluster.url}/${name}`;
}

async function runWithFailovers(
  application: WholeApplication,
  control: InstanceOptions,
  cluster: TestCluster,
) {
  const template = application.template && join(control.modules, application.template);
  const events: string[] = [];
  const options: InstanceOptions = {
    ...control,
    dir: join(control.dir, "../cluster"),
    execArgv: [...PRELOAD, "--import", join(import.meta.dirname, "commit-probe.mjs")],
    env: { BALSA_URL: await prepareDatabase(cluster, "app", application, template), COMMIT_MARKER },
    async onMessage(message, child) {
      if (message === "replayed") events.push(message);
      if (message !== "committing") return;
      await cluster.killLeader();
      events.push("killed before COMMIT");
      child.send("killed");
    },
  };
  const file = join(options.dir, application.file);
  mkdirSync(options.dir, { recursive: true });
  if (template) writeFileSync(file, "");
  await withServer(application, options, async (api) => {
    const leader = await cluster.leader();
    await runLoad(api, async (name) => {
      if (name !== LOAD_MARKER) return;
      await leader.kill();
      events.push("killed under load");
      await cluster.ready();
      leader.start();
      await cluster.caughtUp();
    });
  });
  deepStrictEqual(events, ["killed under load", "killed before COMMIT", "replayed"]);
  ok(readLocalFile(file).kind === "placeholder", "data went to the local file");
}

/** Continues the control's installation on the cluster. */
async function moveFile(
  application: WholeApplication,
  control: InstanceOptions,
  cluster: TestCluster,
) {
  const file = join(control.dir, application.file);
  new Sqlite(file).exec("PRAGMA journal_mode = DELETE").close();
  const env = { BALSA_URL: await prepareDatabase(cluster, "moved", application, file) };
  writeFileSync(file, "");
  await withServer(application, { ...control, env, execArgv: PRELOAD }, async (api) => {
    await api.add("item-moved");
    deepStrictEqual((await api.list()).sort(), [...NAMES, "item-moved"]);
  });
  ok(readLocalFile(file).kind === "placeholder", "data went to the local file");
}

/**
 * Lists the schema and all rows. They are trimmed, because only SQLite stores the spaces that
 * follow CREATE INDEX.
 */
async function contentOf(
  db: Parameters<typeof storedRows>[0],
  { varying, random, timed }: WholeApplication,
) {
  return Object.entries(await storedRows(db, varying))
    .filter(([table]) => !timed?.includes(table))
    .flatMap(([table, rows]) =>
      rows.map((row) => `${table}: ${row.trimEnd().replace(UUID_OR_TIME, "…")}`),
    )
    .map((row) => (random ? row.replace(random, "…") : row))
    .sort();
}

async function compare(application: WholeApplication): Promise<void> {
  const control = await install(application);
  await withServer(application, control, runLoad);
  const file = new Sqlite(join(control.dir, application.file), { readonly: true });
  const expected = await contentOf(file, application).finally(() => file.close());
  const cluster = await TestCluster.start({ directConnections: true });
  try {
    if (application.isInGuide) await moveFile(application, control, cluster);
    await runWithFailovers(application, control, cluster);
    const actual = await contentOf(cluster.connect({ database: "app" }), application);
    writeFileSync(join(control.dir, "rows.txt"), expected.join("\n"));
    writeFileSync(join(control.dir, "../cluster/rows.txt"), actual.join("\n"));
    deepStrictEqual(actual, expected);
  } finally {
    await cluster.stop();
  }
}

export function runWholeApplications(only: string): Promise<Tally> {
  return tallyComparisons([N8N, UPTIME_KUMA, DIRECTUS, STRAPI, GHOST, NOCODB], only, compare);
}
