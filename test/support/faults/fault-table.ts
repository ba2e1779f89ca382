/**
 * Runs a table of operational faults on one cluster.
 * The status, exit status and alert must all report each fault, and must all clear once its runbook
 * has been followed.
 */

import { readFileSync } from "node:fs";
import { get } from "node:https";
import { join } from "node:path";
import { afterAll, beforeAll, expect, test, vi } from "vitest";
import { ALERTS } from "../../../cluster/deploy/monitoring/alerts.ts";
import { runProgram } from "../../../src/cli/program.ts";
import type { Problem } from "../../../src/client/index.ts";
import { PROBLEMS, type ProblemCode, runbookOf } from "../../../src/model/problems.ts";
import { TestCluster, type TestClusterOptions } from "../../../src/testing/index.ts";
import { certificateOf, tlsFlags } from "../../../src/tls/certificate-files.ts";
import { parseMetrics } from "../programs/prometheus-text.ts";

export interface Fault {
  /**
   * The subject of the test title "… is reported, and the problem clears when its runbook is
   * followed".
   */
  readonly fault: string;
  /** What `balsa status` must report. */
  readonly code: ProblemCode;
  readonly exitCode: number;
  /** The name of the alert that must fire. The default is the alert for `code`. */
  readonly alert?: string;
  /** The test's requirements, as tags from allowed-skips.ts. */
  readonly tags?: string[];
  inject(cluster: TestCluster): unknown;
  /** Performs the steps of the runbook. */
  repair(cluster: TestCluster): unknown;
}

const PATIENCE = { timeout: 60_000, interval: 400 };

/** Runs a command in this process. */
export async function balsa(...argv: string[]): Promise<{ exitCode: number; out: string }> {
  let out = "";
  const add = (text: string) => {
    out += text;
  };
  return { exitCode: await runProgram(argv, { out: add, err() {} }), out };
}

/** The nodes always use TLS. */
export function testFaults(options: TestClusterOptions, faults: readonly Fault[]): void {
  let cluster: TestCluster;
  const healthy = () =>
    vi.waitFor(async () => {
      expect(await observe(cluster)).toEqual({ exitCode: 0, problems: [], alerts: [] });
    }, PATIENCE);

  beforeAll(async () => {
    cluster = await TestCluster.start({ ...options, tls: true });
    await cluster.ready();
  });
  afterAll(() => cluster?.stop());

  for (const { fault, code, exitCode, alert, tags = [], inject, repair } of faults) {
    test(`${fault} is reported, and the problem clears when its runbook is followed`, {
      timeout: 200_000,
      tags,
    }, async () => {
      const own = ALERTS.find(({ summary }) => summary.startsWith(`${PROBLEMS[code].title} (`));
      await healthy();
      await inject(cluster);
      const injectedMs = performance.now();
      await vi.waitFor(async () => {
        const seen = await observe(cluster);
        expect(seen.problems).toContainEqual(
          expect.objectContaining({ code, runbook: runbookOf(code) }),
        );
        expect(seen.exitCode).toBe(exitCode);
        expect(seen.alerts).toContain(alert ?? own?.name);
      }, PATIENCE);
      const reportedMs = Math.round(performance.now() - injectedMs);
      await repair(cluster);
      const repairedMs = performance.now();
      await healthy();
      const pending = ALERTS.find(({ name }) => name === (alert ?? own?.name))?.for;
      const clearedMs = Math.round(performance.now() - repairedMs);
      // Vitest hides the console.log output of passing tests.
      process.stdout.write(
        `${fault}: reported after ${reportedMs} ms, alert ${pending} later, cleared after ${clearedMs} ms\n`,
      );
    });
  }
}

async function observe(cluster: TestCluster) {
  const certs = join(cluster.dir, "certs");
  const flags = ["--endpoints", cluster.endpoints.join(","), ...tlsFlags(certs, "client-admin")];
  const [{ exitCode, out }, ...pages] = await Promise.all([
    balsa("status", "--json", ...flags),
    ...cluster.endpoints.map((endpoint) => scrape(endpoint, certs)),
  ]);
  const { problems } = JSON.parse(out) as { problems: Problem[] };
  const alerts = ALERTS.filter(({ expr }) => holds(expr, pages)).map(({ name }) => name);
  return { exitCode, problems, alerts };
}

/** A node's metrics, or null if the scrape failed. */
type Page = ReturnType<typeof parseMetrics> | null;

/**
 * Evaluates the three forms of expression that problem alerts use. The monitoring test runs
 * Prometheus itself.
 */
function holds(expr: string, pages: readonly Page[]): boolean {
  if (expr.startsWith("up{")) return pages.includes(null);
  const up = pages.filter((page) => page !== null);
  const [, partial] = /^\(\w+ unless (\w+)\) and on \(job\) \1$/.exec(expr) ?? [];
  if (partial !== undefined) return new Set(up.map((page) => page.has(partial))).size === 2;
  const [, code] = /^balsa_problem\{code="(\w+)"\} > 0$/.exec(expr) ?? [];
  const samples = up.flatMap((page) => page.get("balsa_problem")?.samples ?? []);
  return samples.some(({ labels, value }) => labels.get("code") === code && value > 0);
}

function scrape(endpoint: string, certs: string): Promise<Page> {
  const files = certificateOf(certs, "client-admin");
  const [ca, cert, key] = [files.ca, files.cert, files.key].map((path) => readFileSync(path));
  const options = { ca, cert, key, agent: false, signal: AbortSignal.timeout(3_000) };
  return new Promise((resolve) => {
    get(`https://${endpoint}/metrics`, options, (response) => {
      const parse = (parts: Buffer[]) => parseMetrics(Buffer.concat(parts).toString());
      resolve(response.statusCode === 200 ? response.toArray().then(parse, () => null) : null);
    }).on("error", () => resolve(null));
  });
}
