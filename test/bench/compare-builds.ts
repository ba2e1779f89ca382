/** Compares this build with another checkout. Their runs alternate, so that a drift of the machine affects both alike. */

import { execFile } from "node:child_process";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { median } from "./measure.ts";
import type { Settings } from "./settings.ts";

const ROOT = fileURLToPath(new URL("../..", import.meta.url));

type Figure = { readonly [name: string]: unknown };
type Rates = { readonly own: number[]; readonly other: number[] };

/** @returns for each figure with a rate, the median rate of both builds and their ratio */
export async function compareBuilds(
  settings: Settings,
  metrics: readonly string[],
): Promise<Figure[]> {
  const rates = new Map<string, Rates>();
  for (const metric of metrics) {
    for (let round = 0; round < settings.rounds; round += 1) {
      const order = round % 2 === 0 ? (["other", "own"] as const) : (["own", "other"] as const);
      for (const build of order) {
        for (const figure of await measure(
          build === "own" ? ROOT : settings.against,
          metric,
          settings,
        )) {
          console.log(JSON.stringify({ build, ...figure }));
          if (typeof figure["perSecond"] !== "number") continue;
          const name = labelOf(figure);
          const both = rates.get(name) ?? { own: [], other: [] };
          both[build].push(figure["perSecond"]);
          rates.set(name, both);
        }
      }
    }
  }
  return [...rates].map(([metric, both]) => {
    const [own, other] = [median(both.own), median(both.other)];
    return { metric, own, other, ratio: (own / other).toFixed(3) };
  });
}

/** Runs a checkout's own benchmark, because the client and the nodes must be of one build. */
async function measure(cwd: string, metric: string, settings: Settings): Promise<Figure[]> {
  const { warmup, window, windows, callers, tls } = settings;
  const options = Object.entries({ metric, warmup, window, windows, callers });
  const args = [...options.map(([name, value]) => `--${name}=${value}`), ...(tls ? ["--tls"] : [])];
  const command = ["--import", "tsx", "test/bench/main.ts", ...args];
  const { stdout } = await promisify(execFile)(process.execPath, command, { cwd });
  const lines = stdout.split("\n").filter((line) => line.startsWith("{"));
  return lines.map((line) => JSON.parse(line));
}

/** The texts of a figure and its number of clients, which identify it among those of a run. */
function labelOf(figure: Figure): string {
  const texts = Object.values(figure).filter((value) => typeof value === "string");
  return [...texts, figure["clients"] ?? []].flat().join(" ");
}
