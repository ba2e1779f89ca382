/** Tests the metrics, health checks and Prometheus alerts of a three-node cluster. */

import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { mkdirSync, mkdtempSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { METRICS } from "../../../src/server/metrics/metric-list.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { downloadPrometheus } from "../../support/programs/prometheus.ts";
import { parseMetrics } from "../../support/programs/prometheus-text.ts";

const ALERTS = fileURLToPath(
  new URL("../../../cluster/deploy/monitoring/alerts.yml", import.meta.url),
);
const home = mkdtempSync(join(tmpdir(), "balsa-monitoring-"));

let cluster: TestCluster;

beforeAll(async () => {
  cluster = await TestCluster.start({ directConnections: true, args: ["--election-ms", "1000"] });
  await cluster.ready();
  const db = cluster.connect();
  await db.exec("CREATE TABLE t (a INTEGER PRIMARY KEY)");
  for (let count = 0; count < 10; count += 1) await db.exec("INSERT INTO t DEFAULT VALUES");
  await expect(db.exec("INSERT INTO t VALUES (1)")).rejects.toThrow();
  await db.prepare("SELECT * FROM t").all();
  await cluster.caughtUp();
});

afterAll(async () => {
  await cluster?.stop();
  removeDirectory(home);
});

const eventually = (check: () => Promise<void>) =>
  vi.waitFor(check, { interval: 200, timeout: 60_000 });

test("every node reports its metrics in the Prometheus text format", async () => {
  let leaders = 0;
  // The node that served the writes may have lost its leadership since.
  let writes = 0;
  const codes: unknown[] = [];
  for (const endpoint of cluster.endpoints) {
    const response = await fetch(`http://${endpoint}/metrics`);
    const metrics = parseMetrics(await response.text());
    const first = (name: string) => metrics.get(name)?.samples[0]?.value ?? Number.NaN;
    const isLeader = first("balsa_is_leader") === 1;
    leaders += Number(isLeader);
    const missing = METRICS.map(({ name }) => name).filter((name) => !metrics.has(name));
    // These metrics require an archive or TLS.
    const absent = [
      "balsa_archive_lag_seconds",
      "balsa_archive_gaps",
      "balsa_certificate_expires_timestamp_seconds",
    ];
    expect(missing).toEqual(isLeader ? absent : ["balsa_peer_match_index", ...absent]);
    expect(first("balsa_applied_index")).toBeGreaterThan(10);
    expect(first("balsa_staleness_seconds")).toBeLessThan(60);
    const processes = metrics.get("process_cpu_seconds_total")?.samples ?? [];
    const names = processes.map(({ labels }) => labels.get("process"));
    if (process.platform === "linux") expect(names).toEqual(["node", "writer", "reader-1"]);
    const requests = metrics.get("balsa_requests_total")?.samples ?? [];
    writes += requests.find(({ labels }) => labels.get("kind") === "write")?.value ?? 0;
    codes.push(...requests.map(({ labels }) => labels.get("code")));
  }
  expect(writes).toBeGreaterThan(10);
  expect(codes).toContain("SQLITE_CONSTRAINT_PRIMARYKEY");
  expect(leaders).toBe(1);
});

test("the nodes of a running cluster report that they are ready and have a leader", async () => {
  for (const endpoint of cluster.endpoints) {
    const response = await fetch(`http://${endpoint}/readyz?leader`);
    expect(await response.text()).toBe("[+]serving ok\n[+]caught_up ok\n[+]leader ok\n");
  }
});

describe("Prometheus", { tags: ["apt-get"] }, () => {
  let promtool = "";
  let running: ChildProcess | null = null;
  let address = "";

  beforeAll(async () => {
    const programs = downloadPrometheus(home);
    promtool = programs.promtool;
    const port = await freePorts(1);
    address = `127.0.0.1:${port}`;
    const config = join(home, "prometheus.yml");
    const targets = JSON.stringify(cluster.endpoints);
    writeFileSync(
      config,
      `global: { scrape_interval: 1s, evaluation_interval: 1s }
rule_files: [${JSON.stringify(ALERTS)}]
scrape_configs:
  - job_name: balsa
    static_configs: [{ targets: ${targets} }]
`,
    );
    const data = join(home, "data");
    mkdirSync(data);
    const flags = [`--config.file=${config}`, `--storage.tsdb.path=${data}`];
    running = spawn(programs.server, [...flags, `--web.listen-address=${address}`], {
      stdio: "ignore",
    });
  });

  afterAll(async () => {
    if (running === null || running.exitCode !== null) return;
    const ended = new Promise((resolve) => running?.once("exit", resolve));
    running.kill("SIGKILL");
    await ended;
  });

  /** Runs an instant query and returns its values. */
  const query = async (expr: string): Promise<number[]> => {
    const response = await fetch(
      `http://${address}/api/v1/query?query=${encodeURIComponent(expr)}`,
    );
    const { data } = (await response.json()) as {
      data: { result: { value: [time: number, value: string] }[] };
    };
    return data.result.map(({ value }) => Number(value[1]));
  };

  test("promtool accepts the alert rules and the metrics", async () => {
    execFileSync(promtool, ["check", "rules", ALERTS], { stdio: "pipe" });
    const page = await fetch(`http://${cluster.endpoints[0]}/metrics`);
    execFileSync(promtool, ["check", "metrics"], { input: await page.text(), stdio: "pipe" });
  });

  test("Prometheus scrapes all nodes, and evaluates every alert rule", async () => {
    await eventually(async () => {
      expect(await query('up{job="balsa"}')).toEqual([1, 1, 1]);
      expect(await query("sum(balsa_is_leader)")).toEqual([1]);
      const response = await fetch(`http://${address}/api/v1/rules`);
      const { data } = (await response.json()) as {
        data: { groups: { rules: { name: string; health: string }[] }[] };
      };
      const rules = data.groups.flatMap((group) => group.rules);
      expect(rules.length).toBeGreaterThan(9);
      expect(rules.filter(({ health }) => health !== "ok")).toEqual([]);
    });
  });

  test("Prometheus raises an alert when a node is down", async () => {
    await cluster.killLeader();
    await eventually(async () =>
      expect(await query('ALERTS{alertname="BalsaNodeDown"}')).toEqual([1]),
    );
    const firing = 'count(ALERTS{alertname="BalsaNoSpareVoter",alertstate="firing"}) > bool 0';
    await eventually(async () => expect(await query(firing)).toEqual([1]));
  });
});
