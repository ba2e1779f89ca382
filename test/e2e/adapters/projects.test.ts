/** Uses the package as projects do: with other ORM versions, CommonJS, bundlers and tracing. */

import { execFile } from "node:child_process";
import {
  cpSync,
  lstatSync,
  mkdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { promisify } from "node:util";
import { buildSync } from "esbuild";
import { afterAll, beforeAll, expect, test } from "vitest";
import manifest from "../../../package.json" with { type: "json" };
import { TestCluster } from "../../../src/testing/cluster.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import {
  cachedPackages,
  linkModules,
  packBalsa,
  unpackBalsa,
} from "../../support/programs/npm-packages.ts";
import { oldOrms } from "./drivers.ts";

const ROOT = join(import.meta.dirname, "../../..");
const ORMS = ["drizzle-orm", "knex", "kysely", "typeorm"] as const;

let cluster: TestCluster;
let archive: string;
let count = 0;

beforeAll(async () => {
  [cluster, archive] = await Promise.all([TestCluster.start({ nodes: 1 }), packBalsa()]);
  linkModules(join(cluster.dir, "node_modules"));
});

afterAll(() => cluster?.stop());

/** Creates a project with a database. It has the checkout's packages, apart from the given ones. */
async function createProject(packages: readonly string[] = []) {
  const name = `project${++count}`;
  const cwd = join(cluster.dir, name);
  unpackBalsa(archive, cwd);
  for (const path of packages)
    symlinkSync(path, join(cwd, "node_modules", path.split("/").at(-1) ?? ""));
  await cluster.connect().databases.create(name);
  const env = { ...process.env, DATABASE_URL: `${cluster.url}/${name}?deadlineMs=60000` };
  const run = async (program: string, ...args: string[]): Promise<string> => {
    const running = promisify(execFile)(program, args, { cwd, env, timeout: 100_000 });
    const { stdout, stderr } = await running.catch((error) => error);
    return stdout + stderr;
  };
  return {
    cwd,
    write: (file: string, text: string) => writeFileSync(join(cwd, file), text),
    node: (...args: string[]) => run(process.execPath, ...args),
    compile(...files: string[]) {
      const options = ["--strict", "--skipLibCheck", "--module", "nodenext", "--types", "node"];
      return run(join(ROOT, "node_modules/.bin/tsc"), ...options, ...files);
    },
  };
}

test("npm accepts any version of an ORM, and an adapter refuses one that it does not support", async () => {
  const modules = await oldOrms();
  const project = await createProject(ORMS.map((name) => join(modules, name)));
  for (const name of ORMS) {
    expect(manifest.peerDependencies[name]).toBe("*");
    const entry = `balsa/${name.replace("-orm", "")}`;
    const source = `import("${entry}").catch(({ message }) => console.log(message))`;
    expect(await project.node("-e", source)).toMatch(`does not work with ${name} 0.`);
  }
});

const COMMON_JS = `
  import { drizzle } from "balsa/drizzle";
  import { knexClient } from "balsa/knex";
  import { BalsaDialect } from "balsa/kysely";
  import { BalsaDataSource } from "balsa/typeorm";
  import { DrizzleQueryError, eq, TransactionRollbackError } from "drizzle-orm";
  import { integer, sqliteTable } from "drizzle-orm/sqlite-core";
  import knex from "knex";
  import { InsertResult, Kysely } from "kysely";
  import { DataSource, type DataSourceOptions, QueryFailedError } from "typeorm";
  const url = process.env.DATABASE_URL;
  const town = sqliteTable("town", { id: integer().primaryKey() });
  const fromNest = { type: "better-sqlite3", database: "", autoLoadEntities: true, retryAttempts: 1 } as const;
  const factory = (options?: DataSourceOptions): DataSource => new BalsaDataSource(url, options);
  async function main() {
    const orm = drizzle(url);
    const failure = (error: unknown) => error;
    console.log(await orm.select().from(town).where(eq(town.id, 1)).catch(failure) instanceof DrizzleQueryError);
    console.log(await orm.transaction(async (tx) => tx.rollback()).catch(failure) instanceof TransactionRollbackError);
    const sql = knex({ client: knexClient(orm.$client) });
    await sql.schema.createTable("town", (table) => table.increments());
    const kysely = new Kysely<{ town: { id: number } }>({ dialect: new BalsaDialect({ database: orm.$client }) });
    const inserted = await kysely.transaction().execute((tx) => tx.insertInto("town").values({ id: 7 }).execute());
    console.log(inserted[0] instanceof InsertResult && inserted[0].insertId === 7n);
    const source = await factory(fromNest).initialize();
    console.log(await source.query("SELECT nothing").catch(failure) instanceof QueryFailedError);
    await Promise.all([source.destroy(), sql.destroy()]);
  }
  main();`;

test("in a CommonJS project, every adapter compiles and shares the classes of its ORM", async () => {
  const project = await createProject();
  project.write("app.cts", COMMON_JS);
  expect(await project.compile("app.cts")).toBe("");
  expect(await project.node("app.cjs")).toBe("true\n".repeat(4));
});

test("Drizzle 1.0 compiles, and has the same results as with its better-sqlite3 driver", async () => {
  const packages = await cachedPackages("drizzle-1", ["drizzle-orm@1.0.0-rc.6"]);
  const project = await createProject([join(packages, "node_modules/drizzle-orm")]);
  const source = readFileSync(join(import.meta.dirname, "drizzle-1.txt"), "utf8");
  for (const file of ["app.mts", "app.cts"]) project.write(file, source);
  expect(await project.compile("app.mts", "app.cts")).toBe("");
  for (const file of ["app.mjs", "app.cjs"]) expect(await project.node(file)).toBe("equal\n");
});

const BUNDLED = `
  import { connect } from "balsa";
  import { drizzle, watch } from "balsa/drizzle";
  import { BalsaDialect, watch as watchKysely } from "balsa/kysely";
  import { sql } from "drizzle-orm";
  import { Kysely } from "kysely";
  export const db = (globalThis.db ??= connect(process.env.DATABASE_URL));
  const orm = (globalThis.orm ??= drizzle(db));
  const kysely = (globalThis.kysely ??= new Kysely({ dialect: new BalsaDialect({ database: db }) }));
  export async function* results() {
    for (const live of [watch(orm.all(sql\`SELECT 1 AS n\`)), watchKysely(kysely.selectNoFrom((it) => it.lit(2).as("n")))])
      for await (const { rows } of live) { yield rows[0].n; break; }
  }`;

test("two bundles share the exports of each entry point, and watch each other's queries", async () => {
  const project = await createProject();
  const entries = ["", "/jobs", "/libsql", "/migrate", "/prisma", "/sqlite3"];
  const modules = entries.map((name, at) => `export * as entry${at} from "balsa${name}";`);
  const stdin = { contents: BUNDLED + modules.join(""), resolveDir: project.cwd };
  buildSync({ stdin, outfile: join(project.cwd, "page.cjs"), bundle: true, platform: "node" });
  cpSync(join(project.cwd, "page.cjs"), join(project.cwd, "route.cjs"));
  project.write(
    "app.mjs",
    `import page from "./page.cjs"; import route from "./route.cjs";
    for await (const n of route.results()) console.log(n);
    for (const entry of Object.keys(page).filter((name) => name.startsWith("entry")))
      for (const name in page[entry]) if (page[entry][name] !== route[entry][name]) console.log(name, "differs");
    await route.db.close();`,
  );
  expect(await project.node("app.mjs")).toBe("1\n2\n");
});

test("an embedded node starts from the files that Next.js and Nitro trace", async () => {
  const tools = await cachedPackages("nft", ["@vercel/nft@1"]);
  const { nodeFileTrace } = createRequire(`${tools}/`)("@vercel/nft");
  const project = await createProject();
  const listen = `127.0.0.1:${await freePorts(1)}`;
  project.write(
    "app.mjs",
    `import { foundCluster, openNode } from "balsa/embedded";
    foundCluster("data");
    const node = await openNode({ id: 1, dir: "data", listen: "${listen}", peers: { 1: "${listen}" }, logLevel: "error" });
    await node.db.exec("CREATE TABLE city AS SELECT 'Faro' AS name", { deadlineMs: 60_000 });
    console.log(await node.db.prepare("SELECT name FROM city").pluck().get(), (await fetch("http://${listen}/console/")).status);
    await node.close();`,
  );
  const { fileList } = await nodeFileTrace([join(project.cwd, "app.mjs")], { base: "/" });
  // The copy is outside of the cluster's folder, which has all packages.
  const traced = `${cluster.dir}-traced`;
  try {
    for (const file of [...fileList].sort().reverse()) {
      const [from, to] = [join("/", file), join(traced, file)];
      mkdirSync(dirname(to), { recursive: true });
      if (lstatSync(from).isSymbolicLink()) symlinkSync(join(traced, realpathSync(from)), to);
      else cpSync(from, to);
    }
    expect(await project.node(join(traced, project.cwd, "app.mjs"))).toBe("Faro 200\n");
  } finally {
    rmSync(traced, { recursive: true, force: true });
  }
});
