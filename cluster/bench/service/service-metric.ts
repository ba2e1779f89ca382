/**
 * Compares Balsa with PostgreSQL on the work that services do. docs/PERFORMANCE.md describes the
 * method.
 */

import { writeFileSync } from "node:fs";
import { resolve } from "node:path";
import type { ServiceSettings } from "../settings.ts";
import { type Condition, isEmbedded } from "./comparisons.ts";
import { Delay } from "./delay.ts";
import { describeMachine, scratchDirectory } from "./machine.ts";
import { findPostgres } from "./postgres.ts";
import { record } from "./recording.ts";
import { BALSA, combine, markdownOf, POSTGRES, PREVIOUS, type Report } from "./report.ts";
import { System } from "./system-client.ts";
import type { SystemSpec } from "./system-main.ts";
import { Trial } from "./trial.ts";
import { datasetOfSize, SMALL } from "./workloads.ts";

export async function service(settings: ServiceSettings): Promise<void> {
  const postgres = settings.withPostgres ? findPostgres() : null;
  if (postgres === null && settings.withPostgres) {
    console.error("PostgreSQL was not found, so only Balsa is measured.");
    console.error(
      "Install it with `apt-get install postgresql`, or add the directory of initdb to the PATH.",
    );
    if (settings.record) throw new Error("--record needs PostgreSQL");
  }
  const machine = describeMachine();
  const reports: Report[] = [];
  console.log(`${machine}\n`);
  for (const condition of settings.conditions) {
    const trials: Report[] = [];
    while (trials.length < settings.clusters)
      trials.push(await measure(settings, condition, postgres, trials.length % 2 === 1));
    const report = combine(trials);
    reports.push(report);
    console.log(markdownOf(report));
    if (report.errors.length > 0) process.exitCode = 1;
    const all = { date: new Date().toISOString(), machine, settings, reports };
    if (settings.json !== null) writeFileSync(settings.json, `${JSON.stringify(all, null, 2)}\n`);
    if (!settings.record) continue;
    record(report, machine);
    console.error("Recorded. Check that the text of README.md and docs/PERFORMANCE.md still fits.");
  }
}

async function measure(
  settings: ServiceSettings,
  condition: Condition,
  postgres: string | null,
  isReversed: boolean,
): Promise<Report> {
  const { dir: scratch, remove } = scratchDirectory();
  const delay =
    condition === "network" || condition === "disk" ? new Delay(condition, scratch) : null;
  const data = condition === "large" ? datasetOfSize(settings.mib) : SMALL;
  const start = (name: string, kind: SystemSpec["kind"], home: string | null, more = {}) =>
    home === null
      ? []
      : [new System(name, { kind, home: resolve(home), scratch, data, ...more }, delay?.env ?? {})];
  const embedding = isEmbedded(condition) ? { role: condition } : {};
  const systems = [
    ...start(BALSA, "balsa", resolve(import.meta.dirname, "../../.."), embedding),
    ...start(POSTGRES, "postgres", postgres),
    ...start(PREVIOUS, "balsa", settings.against, embedding),
  ];
  // Of two equal clusters, the one that is warmed up first can stay 15 % slower.
  const trial = new Trial(settings, condition, isReversed ? systems.toReversed() : systems);
  await trial.run(delay).catch((error: unknown) => trial.report.errors.push(String(error)));
  await Promise.all(systems.map((system) => system.stop()));
  await remove();
  return trial.report;
}
