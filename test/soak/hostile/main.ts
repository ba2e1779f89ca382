/**
 * In `make hostile ARGS="--minutes 60 --seed N"`, clients send hostile SQL to a cluster through
 * every method while another client inserts numbered rows. The run fails if a node stops, diverges
 * or quarantines main, or if that client loses a write, duplicates one, or gets no result for 30
 * seconds.
 */

import { setTimeout as pause } from "node:timers/promises";
import { parseArgs } from "node:util";
import Database from "better-sqlite3";
import { BalsaError, type Database as Client, SqlError } from "../../../src/client/index.ts";
import { readFileContent } from "../../../src/engine/shared/content/content-digest.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { pastQuarantine } from "../../support/clusters/past-quarantine.ts";
import { randomOf } from "../../support/runner/random.ts";
import { attack } from "./attacks.ts";

const ATTACKERS = 4;
const UNSERVED_MS_MAX = 30_000;
const REPORT_MS = 60_000;

class Run {
  readonly cluster: TestCluster;
  readonly #seed: number;
  readonly #end: number;
  readonly codes = new Map<string, number>();
  readonly findings: string[] = [];
  readonly acknowledged: number[] = [];
  attacks = 0;
  longestGapMs = 0;

  constructor(cluster: TestCluster, seed: number, minutes: number) {
    this.cluster = cluster;
    this.#seed = seed;
    this.#end = performance.now() + minutes * 60_000;
  }

  get isOver(): boolean {
    return performance.now() >= this.#end || this.findings.length > 0;
  }

  async attacker(number: number): Promise<void> {
    const random = randomOf(this.#seed * 1_000 + number);
    const db = number % 2 === 0 ? this.cluster.connect() : this.cluster.connectTo(1 + (number % 3));
    while (!this.isOver) {
      const sql = attack(random);
      const deadlineMs = 100 + Math.floor(random() * 3_000);
      const signal = AbortSignal.timeout(random() < 0.1 ? 20 : 60_000);
      try {
        await send(db.with({ deadlineMs, signal }), sql, random);
        this.#count("done");
      } catch (error) {
        this.#classify(error, sql);
      }
      this.attacks += 1;
    }
  }

  #classify(error: unknown, sql: string): void {
    const isKnown = error instanceof SqlError || error instanceof BalsaError;
    const code = isKnown ? error.code : "unknown error";
    this.#count(code);
    if (isKnown && code !== "INTERNAL" && code !== "PROTOCOL") return;
    this.findings.push(`${code}: ${String(error)}\n  after ${sql.slice(0, 300)}`);
  }

  #count(code: string): void {
    this.codes.set(code, (this.codes.get(code) ?? 0) + 1);
  }

  /** Inserts numbered rows in order. */
  async worker(): Promise<void> {
    const db = this.cluster.connect({ deadlineMs: UNSERVED_MS_MAX });
    const insert = db.prepare("INSERT INTO ledger VALUES (?)");
    for (let id = 1; !this.isOver; id += 1) {
      const began = performance.now();
      try {
        await insert.run(id);
        this.acknowledged.push(id);
      } catch (error) {
        this.findings.push(`the working client was refused: ${String(error)}`);
      }
      this.longestGapMs = Math.max(this.longestGapMs, performance.now() - began);
      await pause(20);
    }
  }

  async watcher(): Promise<void> {
    let next = performance.now() + REPORT_MS;
    while (!this.isOver) {
      await pause(500);
      for (const { id, pid } of this.cluster.nodes) {
        if (pid === null) this.findings.push(`node ${id} has stopped`);
      }
      this.#findQuarantines();
      if (performance.now() < next) continue;
      next += REPORT_MS;
      console.log(this.summary());
    }
  }

  #findQuarantines(): void {
    for (const { id, dir } of this.cluster.nodes) {
      const quarantine = pastQuarantine(dir);
      if (quarantine !== null) this.findings.push(`node ${id} ${quarantine}`);
    }
  }

  summary(): string {
    const gap = Math.round(this.longestGapMs);
    const codes = [...this.codes].sort(([, one], [, other]) => other - one);
    const counted = codes.map(([code, count]) => `${code} ${count}`).join(", ");
    return `${this.attacks} attacks, ${this.acknowledged.length} writes beside them, the slowest ${gap} ms; ${counted}`;
  }

  /** Stops the nodes and compares their content. */
  async compare(): Promise<void> {
    await this.cluster.caughtUp(120_000);
    await this.cluster.stopNodes();
    this.#findQuarantines();
    const paths = this.cluster.nodes.map(({ dir }) => `${dir}/main.db`);
    const contents = paths.map((path) => readFileContent(path).digest);
    if (new Set(contents).size > 1) this.findings.push(`nodes differ: ${contents.join(", ")}`);
    const database = new Database(paths[0], { readonly: true });
    const ids = new Set(database.prepare("SELECT id FROM ledger").pluck().all());
    const integrity = database.pragma("integrity_check", { simple: true });
    database.close();
    const lost = this.acknowledged.filter((id) => !ids.has(id));
    if (lost.length > 0) this.findings.push(`${lost.length} acknowledged writes are lost`);
    if (integrity !== "ok") this.findings.push(`integrity_check: ${integrity}`);
  }
}

async function send(db: Client, sql: string, random: () => number): Promise<void> {
  const way = Math.floor(random() * 8);
  const other = () => ({ sql: attack(random) });
  if (way === 0) await db.exec(`${sql}; ${attack(random)}`);
  else if (way === 1) await db.batch([other(), { sql }, other()], { onError: "continue" });
  else if (way === 2) await db.batch([{ sql }, other()]);
  else if (way === 3) await db.prepare(sql).all();
  else if (way === 4) {
    for await (const _row of db.prepare(sql).iterate()) if (random() < 0.01) break;
  } else if (way === 5) {
    await db.transaction(
      async (tx) => {
        for (const step of [sql, attack(random), attack(random)]) {
          await tx
            .prepare(step)
            .all()
            .catch(() => {});
          if (random() < 0.1) await pause(random() * 300);
        }
        if (random() < 0.3) throw new BalsaError("CANCELLED", "the attacker gives up");
      },
      { idleMs: 200, totalMs: 1_000 },
    );
  } else await db.prepare(sql).run();
}

const { values: given } = parseArgs({
  options: {
    minutes: { type: "string", default: "1" },
    seed: { type: "string", default: "1" },
  },
});
const cluster = await TestCluster.start({ directConnections: true });
try {
  await cluster.ready();
  await cluster.connect().exec("CREATE TABLE ledger (id INTEGER PRIMARY KEY)");
  const run = new Run(cluster, Number(given.seed), Number(given.minutes));
  const attackers = Array.from({ length: ATTACKERS }, (_, number) => run.attacker(number));
  await Promise.all([run.worker(), run.watcher(), ...attackers]);
  console.log(run.summary());
  if (run.findings.length === 0) await run.compare();
  for (const finding of run.findings) console.log(finding);
  if (run.findings.length > 0) console.log(cluster.logTail(20));
  console.log(`seed ${given.seed}: ${run.findings.length === 0 ? "no harm done" : "FAILED"}`);
  process.exitCode = run.findings.length === 0 ? 0 : 1;
} finally {
  await cluster.stop();
}
