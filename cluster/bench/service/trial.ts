/**
 * Measures all systems under one condition. They take short turns, because the speed of a machine
 * drifts within seconds.
 */

import { type Figure, median, rounded } from "../measure.ts";
import type { ServiceSettings } from "../settings.ts";
import {
  COMPARISONS,
  type Condition,
  defaultWorkloads,
  GROUPS,
  type Workload,
} from "./comparisons.ts";
import type { Delay } from "./delay.ts";
import { becomesIdle, cacheUse, readIntoCache } from "./machine.ts";
import { POSTGRES, type Report, type Result } from "./report.ts";
import type { System } from "./system-client.ts";
import type { Operation } from "./workloads.ts";

/** The figures of one turn, with the CPU time per operation in microseconds. */
type Turn = Figure & { readonly cpuUs: number };

/** One operation on one system, with the figures of its latest rounds. */
interface Lane {
  readonly system: System;
  readonly operation: Operation;
  rounds: Turn[];
}

export class Trial {
  readonly report: Report;
  readonly #settings: ServiceSettings;
  readonly #systems: readonly System[];
  readonly #lanes = new Map<string, Lane>();
  readonly #withoutProcedures = new Set<System>();
  readonly #turns = { all: 0, busy: 0 };

  constructor(settings: ServiceSettings, condition: Condition, systems: readonly System[]) {
    this.#settings = settings;
    this.#systems = systems;
    this.report = { condition, versions: {}, notes: [], errors: [], results: [] };
  }

  async run(delay: Delay | null): Promise<void> {
    const { condition, notes } = this.report;
    this.#progress("loading the databases");
    await this.#started();
    await this.#fillCache();
    this.#progress("warming up");
    await this.#warmUp(this.#lanesOf(["insert", "read"]));
    if (delay !== null)
      notes.push(...(await delay.start(this.#systems, this.#settings.window / 2)));
    const chosen = this.#settings.workloads ?? defaultWorkloads(condition);
    for (const group of GROUPS) {
      const workloads = group.filter((workload) => chosen.includes(workload));
      if (workloads.length > 0) await this.#measure(workloads);
    }
    if (condition === "large") await this.#describeCache();
    const { busy, all } = this.#turns;
    if (busy > 0) notes.push(`The machine was not idle before ${busy} of ${all} turns.`);
    this.#progress("checking row counts and balances");
    await Promise.all(this.#systems.map((system) => system.call("verify")));
  }

  async #started(): Promise<void> {
    await Promise.all(this.#systems.map((system) => system.started));
    for (const system of this.#systems) {
      const { version, lacks } = await system.started;
      this.report.versions[system.name] = version;
      if (lacks.includes("procedures")) this.#withoutProcedures.add(system);
      if (lacks.length === 0) continue;
      this.report.notes.push(
        `${system.name} lacks ${lacks.join(" and ")}, and runs interactive transactions instead.`,
      );
    }
  }

  #laneOf(system: System, workload: Workload): Lane {
    const wanted = COMPARISONS[workload][system.name === POSTGRES ? "postgres" : "balsa"];
    const operation = this.#withoutProcedures.has(system)
      ? (wanted.replace("procedure", "held") as Operation)
      : wanted;
    const key = `${system.name} ${operation}`;
    const lane = this.#lanes.get(key) ?? { system, operation, rounds: [] };
    this.#lanes.set(key, lane);
    return lane;
  }

  #lanesOf(workloads: readonly Workload[]): Lane[] {
    return [
      ...new Set(
        workloads.flatMap((workload) =>
          this.#systems.map((system) => this.#laneOf(system, workload)),
        ),
      ),
    ];
  }

  /** Gives V8 time to optimize. PostgreSQL needs less, because only its client is JavaScript. */
  async #warmUp(lanes: readonly Lane[]): Promise<void> {
    const { callers, warmup } = this.#settings;
    for (const lane of lanes) {
      await this.#load(
        lane,
        Math.max(...callers),
        lane.system.name === POSTGRES ? warmup / 3 : warmup,
      );
    }
  }

  async #measure(workloads: readonly Workload[]): Promise<void> {
    const { rounds, window } = this.#settings;
    const lanes = this.#lanesOf(workloads);
    await this.#warmUp(lanes);
    for (const callers of this.#settings.callers) {
      for (const lane of lanes) lane.rounds = [];
      for (let round = 0; round < rounds; round += 1) {
        for (const system of this.#systems) await system.call("maintain");
        await this.#fillCache();
        for (const lane of round % 2 === 0 ? lanes : lanes.toReversed()) {
          this.#turns.all += 1;
          if (!(await becomesIdle(window * 1_000))) this.#turns.busy += 1;
          lane.rounds.push(await this.#load(lane, callers, window));
        }
      }
      for (const workload of workloads) this.#record(workload, callers);
    }
  }

  async #load({ system, operation }: Lane, callers: number, seconds: number): Promise<Turn> {
    const beforeUs = system.cpuUs;
    const figure = await system.call("load", operation, callers, seconds);
    const cpuUs = rounded((system.cpuUs - beforeUs) / (figure.perSecond * seconds));
    if (figure.failures > 0) {
      const error = `${operation} failed ${figure.failures} times on ${system.name}: ${figure.firstError}`;
      this.report.errors.push(error);
      this.#progress(error);
    }
    return { ...figure, cpuUs };
  }

  #record(workload: Workload, callers: number): void {
    const results = this.#systems.map((system): Result => {
      const { rounds } = this.#laneOf(system, workload);
      const each = (name: "perSecond" | "p50Ms" | "p99Ms" | "cpuUs") =>
        rounds.map((turn) => turn[name]);
      return {
        workload,
        callers,
        system: system.name,
        perSecond: median(each("perSecond")),
        p50Ms: median(each("p50Ms")),
        p99Ms: median(each("p99Ms")),
        // PostgreSQL's servers are not descendants of its client.
        ...(system.name === POSTGRES ? {} : { cpuUs: median(each("cpuUs")) }),
        rounds: each("perSecond"),
      };
    });
    this.report.results.push(...results);
    const rates = results.map(
      ({ system, perSecond, rounds }) => `${system} ${perSecond} (${rounds.join(" ")})`,
    );
    this.#progress(`${workload} × ${callers}: ${rates.join(", ")}`);
  }

  /**
   * Reads each leader's copy of a large database. Otherwise, chance would decide which system has
   * to wait for the disk.
   */
  async #fillCache(): Promise<void> {
    if (this.report.condition !== "large") return;
    const fill = async (system: System) =>
      readIntoCache((await system.call("directories"))[0] ?? "");
    await Promise.all(this.#systems.map(fill));
  }

  async #describeCache(): Promise<void> {
    for (const system of this.#systems) {
      const uses = await Promise.all((await system.call("directories")).map(cacheUse));
      this.report.notes.push(
        `${system.name}'s copies in the page cache at the end, leader first: ${uses.join(", ")}.`,
      );
    }
  }

  #progress(text: string): void {
    console.error(`[${Math.round(process.uptime())} s, ${this.report.condition}] ${text}`);
  }
}
