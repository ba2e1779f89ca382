/**
 * Procedures on real nodes: loading and pinning their code, runaway code, and faults during calls.
 */

import { mkdirSync, mkdtempSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import {
  BalsaError,
  type CallMessage,
  type Database,
  type ProcedureTransaction,
  subscribe,
} from "../../../src/client/index.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/in-process.ts";
import { isSoak } from "../../support/runner/cases.ts";
import { randomOf } from "../../support/runner/random.ts";

const CLIENT = new URL("../../../dist/client/index.js", import.meta.url).href;
const FILES = {
  "procedures.mjs": `
    import { Real, SqlError } from "${CLIENT}";
    import { Writable } from "node:stream";
    import dependency from "dependency";
    export { lazily, computed, loads, modules, edits, shares } from "./lazy.cjs";
    import { edition } from "./edition.mjs";
    const add = (tx, id, amount) => tx.prepare("UPDATE account SET balance = balance + ? WHERE id = ?").run(amount, id);
    export function transfer(tx, id, from, to, amount) {
      if (tx.prepare("SELECT balance FROM account WHERE id = ?").pluck().get(from) < amount) return null;
      add(tx, from, -amount);
      add(tx, to, amount);
      return tx.prepare("INSERT INTO transfer VALUES (?, ?, ?, ?)").run(id, from, to, amount).lastInsertRowid;
    }
    export const count = (tx) => tx.prepare("SELECT count(*) FROM transfer").pluck().get();
    export const echo = (tx, ...args) => args;
    export const editions = () => [edition, dependency];
    export function classes(tx) {
      try {
        tx.exec("nonsense");
      } catch (error) {
        return [error instanceof SqlError, tx.prepare("SELECT typeof(?)").pluck().get(new Real(1))];
      }
    }
    const FAULTS = {
      throws() { throw Object.assign(new RangeError("insufficient funds"), { code: "FUNDS" }); },
      loops() { for (;;); },
      crashes() { process.kill(process.pid, "SIGKILL"); },
      exits() { process.exit(0); },
      recurses: (tx) => 1 + FAULTS.recurses(tx, tx.prepare("SELECT 1").get()),
      async awaits(tx) { await null; add(tx, 0, 1); },
      forgets(tx) { FAULTS.awaits(tx); },
      ticks(tx) { process.nextTick(() => add(tx, 0, 1)); },
      queues(tx) { queueMicrotask(() => { try { add(tx, 0, 1); } catch {} }); },
      overflows(tx) {
        // Executes a statement at every depth, starting where the stack is full.
        try { FAULTS.overflows(tx); } catch { add(tx, 0, 1); }
      },
      schedules(tx) { setTimeout(() => add(tx, 0, 1)); },
    };
    export function misbehave(tx, fault) {
      add(tx, 0, 1);
      return FAULTS[fault](tx);
    }
    export function print() {
      const stream = new Writable({ write: (chunk, _, done) => done() });
      stream.end("text", () => console.log("printed by a procedure"));
    }`,
  "edition.mjs": "export const edition = 1;",
  "lazy.cjs": `
    let rate;
    const optional = (load) => { try { return load(); } catch { return "absent"; } };
    exports.lazily = () => [
      require("node:path").sep,
      typeof require.cache,
      optional(() => require("./absent.cjs")),
      (rate ??= optional(() => require("./rate.cjs"))),
    ];
    exports.computed = (tx, name) => optional(() => require(name));
    exports.loads = () => [require("./promise.cjs"), new Headers({ a: "1" }).get("a"), require("dual")];
    exports.modules = (tx, isTyped) => optional(() => isTyped ? require("./typed.mjs") : require("./untyped.js"));
    exports.shares = (tx) => { exports.tx = tx; optional(() => require("./seed.cjs")); };
    exports.edits = () => {
      require("./promise.cjs");
      require("node:fs").writeFileSync(__dirname + "/rate.cjs", "module.exports = 24;");
      return optional(() => require("./rate.cjs"));
    };`,
  "promise.cjs":
    "process.nextTick(() => setTimeout(() => {})); module.exports = typeof Promise.resolve();",
  "seed.cjs": `(async () => { await require("./lazy.cjs").tx.exec("UPDATE account SET balance = 0"); })();`,
  "source.ts": "",
  "typed.mjs": "export default 1;",
  "untyped.js": "const value = await 1; export { value };",
  "node_modules/dual/package.json": '{"exports":{"module-sync":"./a.mjs","default":"./a.js"}}',
  "node_modules/dual/a.mjs": "export default 1;",
  "node_modules/dual/a.js": "module.exports = 1;",
  "rate.cjs": "module.exports = 23;",
  "node_modules/dependency/index.js": 'module.exports = require("./inner.js");',
  "node_modules/dependency/inner.js": 'module.exports = require("./edition.json");',
  "node_modules/dependency/edition.json": "1",
};

interface Module {
  transfer(tx: ProcedureTransaction, ...args: [string, number, number, number]): number | null;
  count(tx: ProcedureTransaction): number;
  echo(tx: ProcedureTransaction, ...args: unknown[]): unknown[];
  editions(): number[];
  classes(): unknown;
  lazily(): unknown[];
  loads(): unknown[];
  modules(tx: ProcedureTransaction, isTyped: boolean): unknown;
  edits(): unknown;
  shares(): void;
  computed(tx: ProcedureTransaction, name: string): unknown;
  misbehave(tx: ProcedureTransaction, fault: string): void;
  print(): void;
  unknown(): void;
}

const ACCOUNTS = 4;
const BALANCE = 1_000;
const dir = mkdtempSync(join(tmpdir(), "balsa-procedures-"));
let cluster: TestCluster;
let db: Database;

function write(files: { readonly [name: string]: string }): void {
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(dirname(join(dir, name)), { recursive: true });
    writeFileSync(join(dir, name), text);
  }
}

const call = () => db.procedures<Module>();
const total = async () => (await db.prepare("SELECT sum(balance) FROM account").raw().get())?.[0];

beforeAll(async () => {
  write(FILES);
  cluster = await TestCluster.start({
    procedures: join(dir, "procedures.mjs"),
    args: ["--procedure-deadline-ms", "5000"],
  });
  db = cluster.connect({ deadlineMs: 60_000 });
  await db.exec(`
    CREATE TABLE account (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL CHECK (balance >= 0));
    CREATE TABLE transfer (id TEXT, source, target, amount);
    INSERT INTO account SELECT key, ${BALANCE} FROM json_each('[${Array(ACCOUNTS).fill(0)}]');
  `);
});

afterAll(async () => {
  await cluster?.stop();
  removeDirectory(dir);
});

describe("calls", () => {
  test("arguments and results survive the round trip", async () => {
    const args = [undefined, 2n ** 60n, { at: new Date(5), bytes: [Buffer.of(1)] }];
    expect(await call().echo(...args)).toStrictEqual(args);
  });

  test("the module can use the classes of the client library", async () => {
    expect(await call().classes()).toEqual([true, "real"]);
  });

  test("awaiting or printing the procedures object calls nothing", async () => {
    const procedures = await Promise.resolve(call());
    expect([`${procedures}`, JSON.stringify(procedures)]).toEqual(["[object Object]", "{}"]);
  });

  test("balsa sql calls a procedure with JSON arguments, and refuses all others", async () => {
    const sql = (text: string) => balsa("sql", text, "--url", cluster.url);
    const args = String.raw`1.5,"a\";)",{"b":[null,true]}`;
    expect(await sql(`call echo(${args});`)).toMatchObject({ code: 0, out: `[${args}]\n` });
    expect(await sql("CALL echo")).toMatchObject({ code: 0, out: "[]\n" });
    for (const wrong of ["echo('a')", "echo(9007199254740993)", "echo(); SELECT (1)", "toString()"])
      expect(await sql(`CALL ${wrong}`)).toMatchObject({ code: 2 });
  });

  test("an unknown name is rejected", async () => {
    await expect(call().unknown()).rejects.toMatchObject({ code: "NO_SUCH_PROCEDURE" });
  });

  test("a call inside a transaction is rejected instead of causing a deadlock", async () => {
    await expect(db.transaction(() => call().count())).rejects.toMatchObject({
      code: "NESTED_CALL",
    });
  });

  test("subscribers see the name of the procedure", async () => {
    const calls: CallMessage[] = [];
    const unsubscribe = subscribe("balsa:call:end", (message) => calls.push(message));
    await call().echo("secret").finally(unsubscribe);
    expect(calls).toMatchObject([{ method: "procedure", sql: "CALL echo" }]);
  });

  test("require works inside a function as it does in Node", async () => {
    expect(await call().lazily()).toEqual(["/", "object", "absent", 23]);
  });

  test("requiring a file that the version does not cover fails the call, even if the error is caught", async () => {
    write({ "new.cjs": "" });
    await expect(call().computed("./new.cjs")).rejects.toThrow(/new\.cjs .* was not recorded/);
  });

  test("a call can load modules that create promises or have a module-sync export", async () => {
    expect(await call().loads()).toEqual(["object", "1", 1]);
  });

  test("requiring an ES module fails the call, even if the error is caught", async () => {
    await expect(call().modules(true)).rejects.toThrow(/typed\.mjs is an ES module/);
    await expect(call().modules(false)).rejects.toThrow(/untyped\.js: .* ES module/);
  });

  test("the top-level code of a required file cannot use the transaction", async () => {
    await expect(call().shares()).rejects.toThrow(/used tx in the top-level code/);
    expect(await total()).toBe(ACCOUNTS * BALANCE);
  });

  test("streams work, and console output goes to the leader's log", async () => {
    await call().print();
    await cluster.until("nothing was logged", 30_000, async () => {
      return cluster.logTail(50).includes("printed by a procedure") || null;
    });
  });

  test("a procedure that loops is stopped at its deadline and changes nothing", async () => {
    const args = ["--procedure-deadline-ms", "500"];
    const single = await TestCluster.start({
      nodes: 1,
      procedures: join(dir, "procedures.mjs"),
      args,
    });
    onTestFinished(() => single.stop());
    const own = single.connect({ deadlineMs: 60_000 });
    await own.exec("CREATE TABLE account AS SELECT 0 AS id, 0 AS balance");
    await expect(own.procedures<Module>().misbehave("loops")).rejects.toMatchObject({
      code: "DEADLINE_EXCEEDED",
      message: expect.stringMatching(/^the procedure was stopped .*--procedure-deadline-ms/),
    });
    await expect.poll(() => own.procedures<Module>().echo(1)).toEqual([1]);
    expect(await own.sql`SELECT balance FROM account`).toEqual([{ balance: 0 }]);
  });

  test.for<[string, RegExp]>([
    ["throws", /^PROCEDURE_FAILED insufficient funds$/],
    ["crashes", /^PROCESS_CRASHED/],
    ["exits", /^REFUSED .*process\.exit/],
    // The result depends on whether the stack overflows in the procedure or in a statement.
    ["recurses", /^(PROCEDURE_FAILED|PROCESS_CRASHED) .*call stack/],
    ["overflows", /^PROCESS_CRASHED .*call stack/],
    ["ticks", /^REFUSED .*used tx after it returned/],
    ["queues", /^REFUSED .*used tx after it returned/],
    ["awaits", /^REFUSED .*must be synchronous/],
    ["forgets", /^REFUSED .*created a promise/],
    ["schedules", /^REFUSED .*created a timer/],
  ])("a procedure that %s fails and changes nothing", async ([fault, expected]) => {
    const error: BalsaError = await call()
      .misbehave(fault)
      .catch((reason) => reason);
    expect(`${error.code} ${error.message}`).toMatch(expected);
    expect(await call().count()).toBe(0);
    expect(await total()).toBe(ACCOUNTS * BALANCE);
  });
});

describe("faults", () => {
  test("no transfer is lost or repeated during kills, pauses and partitions", {
    timeout: 240_000,
  }, async () => {
    const random = randomOf(1);
    /**
     * The result of each call: the rowid of its transfer, or null if it must not have taken effect.
     */
    const results = new Map<string, number | null>();
    let newest = 0;
    let isOver = false;
    const work = async (client: number) => {
      const own = cluster.connect({ deadlineMs: 120_000, silenceMs: 500 }).procedures<Module>();
      for (let count = 0; !isOver; count += 1) {
        const id = `${client}.${count}`;
        const [from = 0, to = 0] = [random(), random()].map((one) => Math.floor(one * ACCOUNTS));
        const acknowledged = newest;
        try {
          // A call that only reads must see every transfer that was acknowledged before it began.
          if (count % 5 === 0) expect(await own.count()).toBeGreaterThanOrEqual(acknowledged);
          results.set(id, await own.transfer(id, from, to, Math.ceil(random() * BALANCE)));
          newest = Math.max(newest, results.get(id) ?? 0);
        } catch (error) {
          // A call that was running while its leader was paused can exceed the time limit.
          if (!(error instanceof BalsaError) || !/procedure was stopped/.test(error.message))
            throw error;
          if (error.outcome === "not-applied") results.set(id, null);
          else unknown.add(id);
        }
      }
    };
    const unknown = new Set<string>();
    const workers = Promise.all(Array.from({ length: 8 }, (_, client) => work(client)));
    const progress = () => {
      const goal = newest + 40;
      const reached = cluster.until(
        "the transfers stalled",
        60_000,
        async () => newest >= goal || null,
      );
      return Promise.race([reached, workers]);
    };
    const others = (id: number) => [1, 2, 3].filter((other) => other !== id);
    const faults = ["kill", "pause", "partition"];
    try {
      for (const fault of isSoak ? [...faults, ...faults] : faults) {
        const leader = await cluster.ready();
        await progress();
        if (fault === "kill") await leader.kill();
        else if (fault === "pause") leader.signal("SIGSTOP");
        else await cluster.partition([[leader.id], others(leader.id)]);
        await progress();
        leader.start();
        leader.signal("SIGCONT");
        await cluster.heal();
      }
    } finally {
      isOver = true;
    }
    await workers;
    type Transfer = { rowid: number; id: string; source: number; target: number; amount: number };
    const transfers = await db.prepare<Transfer>("SELECT rowid, * FROM transfer").all();
    const stored = transfers
      .filter(({ id }) => !unknown.has(id))
      .map(({ id, rowid }) => `${id} ${rowid}`);
    const reported = [...results].flatMap(([id, rowid]) =>
      rowid === null ? [] : [`${id} ${rowid}`],
    );
    expect(stored.sort()).toEqual(reported.sort());
    const balances = Array.from({ length: ACCOUNTS }, (_, id) =>
      transfers.reduce(
        (sum, one) => sum + one.amount * (Number(one.target === id) - Number(one.source === id)),
        BALANCE,
      ),
    );
    expect((await db.prepare("SELECT balance FROM account").raw().all()).flat()).toEqual(balances);
    await cluster.ready();
    await cluster.assertIdentical();
  });
});

describe("deployments", () => {
  const problems = async () =>
    (await cluster.status()).problems.filter(({ code }) => code.startsWith("PROCEDURES"));

  async function restartAndLead(id: number): Promise<void> {
    await cluster.node(id).stop();
    cluster.node(id).start();
    await lead(id);
  }

  async function lead(id: number): Promise<void> {
    await cluster.until(`node ${id} did not become the leader`, 60_000, async () => {
      if ((await cluster.ready()).id === id) return true;
      return cluster.admin.transferLeadership(id).then(
        () => null,
        () => null,
      );
    });
  }

  const crash = () =>
    expect(call().misbehave("crashes")).rejects.toMatchObject({ code: "PROCESS_CRASHED" });
  const eventually = <T>(get: () => Promise<T>) => expect.poll(get, { timeout: 60_000 });

  test("calls fail and the status reports it while required files are missing, and both recover", async () => {
    renameSync(join(dir, "node_modules"), join(dir, "away"));
    // The call may be the writer's first, in which case it fails before it can crash.
    await expect(call().misbehave("crashes")).rejects.toThrow();
    await expect(call().editions()).rejects.toThrow(
      /node_modules.* has changed since the node started/,
    );
    expect(await problems()).toMatchObject([{ code: "PROCEDURES_NOT_LOADED" }]);
    renameSync(join(dir, "away"), join(dir, "node_modules"));
    await eventually(() => call().editions()).toEqual([1, 1]);
    await eventually(problems).toEqual([]);
  });

  test("a file that changes before it is required fails the call, and the fallback is forgotten", async () => {
    await crash();
    await call().count();
    write({ "rate.cjs": "module.exports = 24;" });
    await expect(call().lazily()).rejects.toThrow(/^procedure lazily .*rate\.cjs has changed/);
    write(FILES);
    await eventually(() => call().lazily()).toContain(23);
  });

  test("a file that changes between two requires of one call fails the call", async () => {
    await crash();
    await expect(call().edits()).rejects.toThrow(/rate\.cjs has changed/);
    write(FILES);
    await eventually(() => call().lazily()).toContain(23);
  });

  test("a new writer runs the ES modules that its node loaded, even after the files have changed", async () => {
    write({ "edition.mjs": "export const edition = 2;" });
    rmSync(join(dir, "procedures.mjs"));
    await crash();
    expect(await call().editions()).toEqual([1, 1]);
  });

  test("the status reports a node whose module differs only in a dependency", async () => {
    write({ ...FILES, "node_modules/dependency/edition.json": "2" });
    expect(await problems()).toEqual([]);
    await restartAndLead(1);
    expect(await call().editions()).toEqual([1, 2]);
    expect(await problems()).toMatchObject([{ code: "PROCEDURES_DIFFER" }]);
  });

  test("a node with a broken module reports it, and still applies and serves other writes", async () => {
    write({ ...FILES, "edition.mjs": 'throw new Error("bad edition"); export const edition = 0;' });
    await restartAndLead(1);
    expect((await problems())[0]).toMatchObject({ code: "PROCEDURES_NOT_LOADED" });
    await expect(call().count()).rejects.toThrow(/^cannot call count: node 1 .*bad edition/);
    await db.exec("DELETE FROM transfer");
    await lead(2);
    expect(await call().transfer("last", 0, 0, 0)).toBe(1);
    await cluster.assertIdentical();
  });
});

test.concurrent.for<[string, string, RegExp]>([
  ["exports then", "export function then() {}", /cannot be named then/],
  ["imports TypeScript as .js", 'import "./source.js";', /so write source\.ts/],
  ["exports no functions", "export const a = 1;", /exports no functions/],
  [
    "requires an ES module",
    `import { createRequire } from "node:module";
      try { createRequire(import.meta.url)("./untyped.js"); } catch {}
      export function f() {}`,
    /untyped\.js: .* ES module/,
  ],
])(
  "a test cluster does not start with a module that %s",
  async ([name, text, message], { expect }) => {
    const file = `${name}.mjs`.replaceAll(" ", "-");
    write({ [file]: text });
    await expect(TestCluster.start({ nodes: 1, procedures: join(dir, file) })).rejects.toThrow(
      message,
    );
  },
);

test("a test cluster does not start with a module that never finishes loading", async () => {
  write({ "endless.mjs": "Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);" });
  const starting = TestCluster.start({ nodes: 1, procedures: join(dir, "endless.mjs") });
  await expect(starting).rejects.toThrow(/took longer than/);
});
