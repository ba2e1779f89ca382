/** Draws the README's chart: for each workload and number of callers, which system is faster and by what factor. */

import { WORKLOADS, type Workload } from "./comparisons.ts";
import { BALSA, POSTGRES, type RecordedReport } from "./report.ts";

/** The rows from top to bottom, in words that need no knowledge of the benchmark. */
const LABELS: Record<Workload, string> = {
  insert: "Insert a row",
  ormInsert: "Insert with an index and RETURNING",
  batch: "Three writes in one batch, vs PL/pgSQL",
  read: "Read a row by key",
  rows1000: "Read 1,000 rows",
  page: "Web page: three reads, some writes",
  function: "Transfer as a procedure, vs PL/pgSQL",
  functionHot: "… on ten hot accounts",
  procedure: "… vs an interactive transaction",
  held: "Transfer as an interactive transaction",
  heldHot: "… on ten hot accounts",
  optimistic: "Transfer as an optimistic transaction",
  optimisticHot: "… on ten hot accounts",
  kysely: "… through Kysely",
};

/** A smaller factor is within the noise of a run. */
const NOISE = 1.2;

// Sizes in pixels.
const WIDTH = 880;
const MARGIN = 20;
const LABELS_WIDTH = 250;
const FACTOR_WIDTH = 42;
const ROWS_TOP = 112;
const ROW_HEIGHT = 24;

/** The chart has its own background, because the theme of the page may differ from the browser's. */
const STYLE = `<style>
text { font: 13px system-ui, "Segoe UI", Helvetica, Arial, sans-serif; fill: #1f2328 }
.title { font-size: 16px } .title, .heading { font-weight: 600 } .note { font-size: 11.5px; fill: #59636e }
.paper { fill: #fff; stroke: #d1d9e0 } .stripe { fill: #f6f8fa } .axis { fill: #59636e }
.balsa { fill: #0969da } .postgres { fill: #d4690f } .even { fill: #8c959f }
@media (prefers-color-scheme: dark) {
  text { fill: #f0f6fc } .note, .axis { fill: #9198a1 }
  .paper { fill: #0d1117; stroke: #3d444d } .stripe { fill: #151b23 } .balsa { fill: #4493f8 } .postgres { fill: #f0883e }
}
</style>`;

const round = (pixels: number) => Number(pixels.toFixed(1));

function rect(style: string, x: number, y: number, width: number, height: number): string {
  return `<rect class="${style}" x="${round(x)}" y="${y}" width="${round(width)}" height="${height}"/>`;
}

function text(style: string, x: number, y: number, content: string, anchor = "start"): string {
  const escaped = content.replaceAll("&", "&amp;").replaceAll("<", "&lt;");
  return `<text class="${style}" x="${round(x)}" y="${y}" text-anchor="${anchor}">${escaped}</text>`;
}

/** Draws a bar from the axis at `x`, with its factor at the tip and Balsa's rate on the other side of the axis. */
function bar(x: number, y: number, rate: number, ratio: number, scale: number): string[] {
  const factor = Math.max(ratio, 1 / ratio);
  const length = Math.log(factor) * scale;
  const [side, winner, outward, inward] =
    ratio >= 1 ? [1, "balsa", "start", "end"] : [-1, "postgres", "end", "start"];
  return [
    rect(factor < NOISE ? "even" : winner, Math.min(x, x + side * length), y + 5, length, 14),
    text("factor", x + side * (length + 4), y + 17, `${factor.toFixed(1)}×`, outward),
    text("note", x - side * 6, y + 16, `${rate.toLocaleString("en")}/s`, inward),
  ];
}

/** @throws Error if a workload has no result for one of the systems */
export function chartOf({ results, versions, machine, date }: RecordedReport): string {
  const rateOf = (system: string, workload: string, callers: number): number => {
    const rate = results.find((each) => {
      return each.system === system && each.workload === workload && each.callers === callers;
    })?.perSecond;
    if (!rate) throw new Error(`${system} has no result for ${workload} with ${callers} callers`);
    return rate;
  };
  const ratioOf = (workload: string, callers: number) =>
    rateOf(BALSA, workload, callers) / rateOf(POSTGRES, workload, callers);

  const panels = [...new Set(results.map(({ callers }) => callers))];
  const panelWidth = (WIDTH - 2 * MARGIN - LABELS_WIDTH) / panels.length;
  const axisOf = (panel: number) => MARGIN + LABELS_WIDTH + (panel + 0.5) * panelWidth;
  const ratios = WORKLOADS.flatMap((name) => panels.map((callers) => ratioOf(name, callers)));
  const longest = Math.max(...[NOISE, ...ratios].map((ratio) => Math.abs(Math.log(ratio))));
  const scale = (panelWidth / 2 - FACTOR_WIDTH) / longest;
  const bottom = ROWS_TOP + WORKLOADS.length * ROW_HEIGHT;
  const height = bottom + 58;

  const legend = [
    ["postgres", "PostgreSQL is faster"],
    ["balsa", "Balsa is faster"],
    ["even", "Within the noise of 20 %"],
  ].flatMap(([style = "", meaning = ""], at) => {
    const x = MARGIN + at * 180;
    return [rect(style, x, 51, 12, 12), text("legend", x + 18, 62, meaning)];
  });
  const rows = Object.entries(LABELS).flatMap(([workload, label], row) => {
    const y = ROWS_TOP + row * ROW_HEIGHT;
    return [
      ...(row % 2 === 0 ? [rect("stripe", MARGIN / 2, y, WIDTH - MARGIN, ROW_HEIGHT)] : []),
      text("label", MARGIN + (label.startsWith("…") ? 12 : 0), y + 17, label),
      ...panels.flatMap((callers, panel) => {
        const rate = rateOf(BALSA, workload, callers);
        return bar(axisOf(panel), y, rate, ratioOf(workload, callers), scale);
      }),
    ];
  });
  const axes = panels.flatMap((callers, panel) => [
    text(
      "heading",
      axisOf(panel),
      ROWS_TOP - 12,
      `${callers} caller${callers === 1 ? "" : "s"}`,
      "middle",
    ),
    rect("axis", axisOf(panel) - 0.5, ROWS_TOP - 4, 1, bottom - ROWS_TOP + 4),
  ]);
  const version = versions[POSTGRES]?.split(" ")[0];
  const title = `Throughput of three Balsa nodes and of PostgreSQL ${version} with two standbys`;
  const key =
    "Bars are logarithmic; small figures are Balsa's operations per second. All servers and the client share one machine:";
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" width="${WIDTH}" height="${height}" viewBox="0 0 ${WIDTH} ${height}">`,
    "<!-- Generated from docs/benchmark.json by `npm run bench-docs`. -->",
    STYLE,
    rect("paper", 0.5, 0.5, WIDTH - 1, height - 1),
    text("title", MARGIN, 34, title),
    ...legend,
    ...rows,
    ...axes,
    text("note", MARGIN, bottom + 24, key),
    text("note", MARGIN, bottom + 41, `${machine}; ${date}.`),
    "</svg>\n",
  ].join("\n");
}
