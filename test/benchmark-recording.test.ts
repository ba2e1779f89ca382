/**
 * Tests that the README's chart and the tables of docs/PERFORMANCE.md show the recorded results.
 */

import { cpSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { WORKLOADS } from "../cluster/bench/service/comparisons.ts";
import { filesOf, readRecording, record } from "../cluster/bench/service/recording.ts";
import {
  BALSA,
  combine,
  POSTGRES,
  PREVIOUS,
  type Report,
  tableOf,
} from "../cluster/bench/service/report.ts";
import { settingsOf } from "../cluster/bench/settings.ts";

const ROOT = join(import.meta.dirname, "..");
const FILES = filesOf(readRecording());

/**
 * Balsa runs 1,000 operations per second. PostgreSQL runs 4,000 reads, 1,100 pages, and 500 of
 * everything else.
 */
const REPORT: Report = {
  condition: "network",
  versions: { [POSTGRES]: "99" },
  notes: [],
  errors: [],
  results: WORKLOADS.flatMap((workload) => {
    const postgres = workload === "read" ? 4_000 : workload === "page" ? 1_100 : 500;
    return Object.entries({ [BALSA]: 1_000, [POSTGRES]: postgres }).map(([system, perSecond]) => {
      return { workload, callers: 8, system, perSecond, p50Ms: 1, p99Ms: 2, rounds: [perSecond] };
    });
  }),
};

function copyOfFiles() {
  const root = mkdtempSync(join(tmpdir(), "balsa-recording-"));
  onTestFinished(() => rmSync(root, { recursive: true }));
  for (const path of Object.keys(FILES)) cpSync(join(ROOT, path), join(root, path));
  return { root, read: (path: string) => readFileSync(join(root, path), "utf8") };
}

test.for(Object.keys(FILES))("%s matches the recorded results", (path) => {
  expect(readFileSync(join(ROOT, path), "utf8"), "run `make bench-docs`").toBe(FILES[path]);
});

test("recording one condition updates its table and the chart, and keeps the other conditions", () => {
  const { root, read } = copyOfFiles();
  record(REPORT, "a test machine", root);
  expect(readRecording(root)).toEqual({
    ...readRecording(),
    network: expect.objectContaining(REPORT),
  });
  expect(read("docs/PERFORMANCE.md")).toContain("| `read` | 8 | 1,000 | 4,000 | 0.25 |");

  const rows = read("docs/images/benchmark.svg").matchAll(
    /class="label".*>(.*)<.*\n<rect class="(\w+)".*\n.*>(.*)</g,
  );
  const all = [...rows].map(([, label, winner, factor]) => `${label}: ${winner} ${factor}`);
  const bars = all.slice(0, WORKLOADS.length);
  expect(all.at(-1)).toMatch(/^Read, 2,000 active/);
  expect(bars.filter((bar) => !bar.endsWith(": balsa 2.0×"))).toEqual([
    "Read a row by key: postgres 4.0×",
    expect.stringMatching(/^Web page.*: even 1.1×$/),
  ]);
});

test.for([
  ["has errors", { errors: ["insert failed"] }, "insert failed"],
  ["lacks PostgreSQL", { versions: {} }, "PostgreSQL did not run"],
  ["lacks a result", { results: REPORT.results.slice(1) }, "Balsa has no result"],
] satisfies [string, Partial<Report>, string][])(
  "a run that %s is not recorded",
  ([, change, message]) => {
    const { root, read } = copyOfFiles();
    expect(() => record({ ...REPORT, ...change }, "a test machine", root)).toThrow(message);
    for (const [path, text] of Object.entries(FILES)) expect(read(path)).toBe(text);
  },
);

test("the report of several clusters has the median of all their turns, and all their errors", () => {
  const cluster = (rounds: number[], errors: string[] = []): Report => {
    return { ...REPORT, errors, results: REPORT.results.map((result) => ({ ...result, rounds })) };
  };
  const { results, errors } = combine([cluster([9, 8]), cluster([5]), cluster([1, 2], ["failed"])]);
  expect([results[0]?.perSecond, errors]).toEqual([5, ["failed"]]);
});

test("the report of several clusters keeps the systems apart, in whatever order they ran", () => {
  const { results } = combine([REPORT, { ...REPORT, results: REPORT.results.toReversed() }]);
  const twice = REPORT.results.map(({ perSecond }) => [perSecond, perSecond]);
  expect(results.map(({ rounds }) => rounds)).toEqual(twice);
});

test("a comparison with another build shows the ratio of the clusters' median CPU times", () => {
  const cluster = (...cpuTimes: number[]): Report => {
    const rate = { perSecond: 1, p50Ms: 1, p99Ms: 1, rounds: [1] };
    const results = cpuTimes.map((cpuUs, at) => {
      const system = at === 0 ? BALSA : PREVIOUS;
      return { workload: "read" as const, callers: 8, system, cpuUs, ...rate };
    });
    return { ...REPORT, results };
  };
  const report = combine([cluster(90, 10), cluster(30, 20), cluster(10, 40)]);
  expect(tableOf(report).at(-1)).toBe("| `read` | 8 | 1 | 1 | 1.00 | 1.50 |");
});

test.for(["--workloads=read", "--no-postgres"])("--record is refused with %s", (option) => {
  expect(() => settingsOf(["--record", option])).toThrow("--record");
});
