/**
 * Measures what the statement statistics add to the CPU time of all processes, for each read by key
 * and each insert.
 *
 * Two clusters of one build differ by more than the statistics cost. This metric therefore patches
 * a copy of the build, so that each process turns its statistics on and off by the clock, and
 * compares neighboring turns of one cluster.
 */

import { cpSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { packageFile } from "../../src/std/package-files.ts";
import type { TestCluster } from "../../src/testing/cluster.ts";
import { INSERT, SELECT, TEXT } from "./bed.ts";
import { closedLoop, rounded } from "./measure.ts";
import { exactCpuMs, processesOf } from "./processes.ts";
import type { Settings } from "./settings.ts";

const CALLERS = 64;
const ROWS = 10_000;
const COPY = "build/statistics/";
/** The load pauses at both ends of a turn, so that no request is under way during a switch. */
const TURN_MS = 125;
const PAUSE_MS = 12;

/**
 * A round is four turns: off, on, on, off, or the reverse. Followers and checkpoints defer work, so
 * the first turn after a pause is cheaper, and both orders must count equally.
 */
function isOn(turn: number): boolean {
  const isReversed = Math.imul(Math.floor(turn / 4), 0x9e3779b1) & (1 << 20);
  return Boolean((turn + 1) & 2) !== Boolean(isReversed);
}
const IS_ON = `(${isOn})(Math.floor(Date.now() / ${TURN_MS}))`;

/** The start of a chunk's name, a line in it, and the line's replacement. */
const PATCHES = [
  [
    "child-roles",
    "  #samples;",
    `#encoder; set #samples(given) { this.#encoder = given; }
    get #samples() { return globalThis.isOn ? this.#encoder : null; }`,
  ],
  ["child-roles", "channel.receive();", `channel.receive(), globalThis.isOn = ${IS_ON};`],
  [
    "serve",
    "metrics.statements = this.statements;",
    `const change = () => {
      metrics.statements = ${IS_ON} ? this.statements : null;
      setTimeout(change, ${TURN_MS} + 1 - (Date.now() % ${TURN_MS})).unref();
    };
    change();`,
  ],
] as const;

type Call = (caller: number, turn: number) => Promise<unknown>;
type Round = { readonly [state in "on" | "off"]: { cpuUs: number; calls: number } } & {
  readonly beginsOn: boolean;
};

export async function statistics(
  settings: Settings,
  print: (figure: object) => void,
): Promise<void> {
  const { TestCluster }: typeof import("../../src/testing/index.ts") = await import(patchedBuild());
  const rounds = { read: [] as Round[], insert: [] as Round[] };
  for (let count = 0; count < settings.pairs; count += 1) {
    const cluster = await TestCluster.start({ nodes: 3, directConnections: true });
    try {
      for (const [name, call] of await workloadsOf(cluster)) {
        await closedLoop(CALLERS, settings.warmup, call);
        for (let round = 0; round < settings.rounds; round += 1)
          rounds[name].push(await measureRound(cluster, call));
      }
    } finally {
      await cluster.stop();
    }
  }
  for (const [name, all] of Object.entries(rounds))
    print({ metric: "statistics", name, clients: CALLERS, ...summarize(all) });
}

/** @returns the URL of the copy's `balsa/testing` */
function patchedBuild(): string {
  rmSync(packageFile(COPY), { recursive: true, force: true });
  for (const name of ["package.json", "dist", "proto"])
    cpSync(packageFile(name), packageFile(COPY + name), { recursive: true });
  const chunks = packageFile(`${COPY}dist/chunks/`);
  for (const [prefix, line, replacement] of PATCHES) {
    const file = readdirSync(chunks)
      .filter((name) => name.startsWith(prefix) && name.endsWith(".js"))
      .map((name) => new URL(name, chunks))
      .find((each) => readFileSync(each, "utf8").includes(line));
    if (file === undefined) throw new Error(`the build no longer contains "${line}"`);
    writeFileSync(file, readFileSync(file, "utf8").replaceAll(line, replacement));
  }
  return packageFile(`${COPY}dist/testing/index.js`).href;
}

async function workloadsOf(cluster: TestCluster): Promise<["read" | "insert", Call][]> {
  const db = cluster.connect();
  await db.exec("CREATE TABLE bench (id INTEGER PRIMARY KEY, value TEXT)");
  let key = 0;
  await db.batch(Array.from({ length: ROWS }, () => ({ sql: INSERT, args: [++key, TEXT] })));
  const [select, insert] = [db.prepare(SELECT), db.prepare(INSERT)];
  return [
    ["read", (caller, turn) => select.get(((caller * 7919 + turn) % ROWS) + 1)],
    ["insert", () => insert.run(++key, TEXT)],
  ];
}

async function measureRound(cluster: TestCluster, call: Call): Promise<Round> {
  const children = cluster.nodes.flatMap(({ pid }) => processesOf(pid ?? 0));
  const pids = [process.pid, ...children.map(({ pid }) => pid)];
  const cpuMs = () => pids.reduce((sum, pid) => sum + exactCpuMs(pid), 0);
  const first = Math.ceil(Date.now() / TURN_MS / 4) * 4;
  const round = { on: { cpuUs: 0, calls: 0 }, off: { cpuUs: 0, calls: 0 }, beginsOn: isOn(first) };
  for (let turn = first; turn < first + 4; turn += 1) {
    const [startMs, sum] = [turn * TURN_MS, isOn(turn) ? round.on : round.off];
    await sleep(startMs + PAUSE_MS - Date.now());
    const beforeMs = cpuMs();
    await closedLoop(CALLERS, (startMs + TURN_MS - PAUSE_MS - Date.now()) / 1_000, (...args) => {
      sum.calls += 1;
      return call(...args);
    });
    sum.cpuUs += (cpuMs() - beforeMs) * 1_000;
  }
  return round;
}

/**
 * The ratio is the geometric mean of the rounds' ratios, with equal weight for both orders. `error`
 * is two standard errors.
 */
function summarize(all: readonly Round[]) {
  const mean = (values: number[]) => values.reduce((sum, each) => sum + each, 0) / values.length;
  const logCost = ({ cpuUs, calls }: Round["on"]) => Math.log(cpuUs / calls);
  // The time of a process that exits during a round is lost.
  const rounds = all.filter(({ on, off }) => [on, off].every((one) => one.calls * one.cpuUs > 0));
  const orders = [true, false].map((order) => {
    const own = rounds.filter(({ beginsOn }) => beginsOn === order);
    const ratios = own.map(({ on, off }) => logCost(on) - logCost(off));
    const ratio = mean(ratios);
    return { ratio, variance: mean(ratios.map((each) => (each - ratio) ** 2)) / ratios.length };
  });
  return {
    cpuUs: rounded(Math.exp(mean(rounds.flatMap(({ on, off }) => [on, off].map(logCost))))),
    ratio: Math.exp(mean(orders.map(({ ratio }) => ratio))).toFixed(3),
    error: (2 * Math.sqrt(mean(orders.map(({ variance }) => variance)) / 2)).toFixed(3),
    byOrder: orders.map(({ ratio }) => Math.exp(ratio).toFixed(3)).join(" and "),
  };
}
