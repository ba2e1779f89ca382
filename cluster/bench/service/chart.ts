/**
 * Draws the README's chart: for each workload and number of callers, which system is faster and by
 * what factor.
 */

import type { Workload } from "./comparisons.ts";
import { BALSA, POSTGRES, type RecordedReport, type Recording } from "./report.ts";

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
  rows: "Transfer with row locks",
  rowsHot: "… on ten hot accounts",
  kysely: "Transfer through Kysely",
  create: "Create a parent and its child, with row locks",
};

const EMBEDDED_LABELS = { read: LABELS.read, page: LABELS.page, insert: LABELS.insert };

/** A row without bars is a heading. */
interface ChartRow {
  readonly label: string;
  readonly bars: readonly { callers: number; balsa: number; postgres: number }[];
}

/** A smaller factor is within the noise of a run. */
const NOISE = 1.2;

// Sizes in pixels.
const WIDTH = 920;
const MARGIN = 20;
const LABELS_WIDTH = 290;
const FACTOR_WIDTH = 42;
const ROWS_TOP = 112;
const ROW_HEIGHT = 24;

/**
 * The chart has its own background, because the theme of the page may differ from the browser's.
 */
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

/**
 * Draws a bar from the axis at `x`, with its factor at the tip and Balsa's rate on the other side
 * of the axis.
 */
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
function rowsOf({ results }: RecordedReport, labels: Partial<typeof LABELS>): ChartRow[] {
  const rateOf = (system: string, workload: string, callers: number): number => {
    const rate = results.find((each) => {
      return each.system === system && each.workload === workload && each.callers === callers;
    })?.perSecond;
    if (!rate) throw new Error(`${system} has no result for ${workload} with ${callers} callers`);
    return rate;
  };
  // A workload is new if the recording has no result for it at all.
  const recorded = Object.entries(labels).filter(([name]) =>
    results.some(({ workload }) => workload === name),
  );
  return recorded.map(([workload, label]) => ({
    label,
    bars: [...new Set(results.map(({ callers }) => callers))].map((callers) => ({
      callers,
      balsa: rateOf(BALSA, workload, callers),
      postgres: rateOf(POSTGRES, workload, callers),
    })),
  }));
}

export function chartOf({ network, base, leader, follower, tenants }: Recording): string {
  const { versions, machine, date } = network;
  const heading = (label: string): ChartRow => ({ label, bars: [] });
  const all = [
    heading("Over a network, 1 ms per round trip"),
    ...rowsOf(network, LABELS),
    heading("Over loopback"),
    ...rowsOf(base, LABELS),
    heading("An embedded leader, session reads"),
    ...rowsOf(leader, EMBEDDED_LABELS),
    heading("An embedded follower, session reads"),
    ...rowsOf(follower, EMBEDDED_LABELS),
    heading("A database for each customer, vs schemas"),
    ...tenants.results.map((result) => ({ label: result.workload, bars: [result] })),
  ];
  const bars = all.flatMap((row) => row.bars);
  const panels = [...new Set(bars.map(({ callers }) => callers))].sort((a, b) => a - b);
  const panelWidth = (WIDTH - 2 * MARGIN - LABELS_WIDTH) / panels.length;
  const axisOf = (panel: number) => MARGIN + LABELS_WIDTH + (panel + 0.5) * panelWidth;
  const ratios = bars.map(({ balsa, postgres }) => balsa / postgres);
  const longest = Math.max(...[NOISE, ...ratios].map((ratio) => Math.abs(Math.log(ratio))));
  const scale = (panelWidth / 2 - FACTOR_WIDTH) / longest;
  const bottom = ROWS_TOP + all.length * ROW_HEIGHT;
  const height = bottom + 58;

  const legend = [
    ["postgres", "PostgreSQL is faster"],
    ["balsa", "Balsa is faster"],
    ["even", "Within the noise of 20 %"],
  ].flatMap(([style = "", meaning = ""], at) => {
    const x = MARGIN + at * 180;
    return [rect(style, x, 51, 12, 12), text("legend", x + 18, 62, meaning)];
  });
  const rows = all.flatMap(({ label, bars }, row) => {
    const y = ROWS_TOP + row * ROW_HEIGHT;
    if (bars.length === 0) return [text("heading", MARGIN, y + 17, label)];
    return [
      ...(row % 2 === 0 ? [rect("stripe", MARGIN / 2, y, WIDTH - MARGIN, ROW_HEIGHT)] : []),
      text("label", MARGIN + (label.startsWith("…") ? 12 : 0), y + 17, label),
      ...bars.flatMap(({ callers, balsa, postgres }) =>
        bar(axisOf(panels.indexOf(callers)), y, balsa, balsa / postgres, scale),
      ),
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
    "<!-- Generated from docs/benchmark.json by `make bench-docs`. -->",
    STYLE,
    rect("paper", 0.5, 0.5, WIDTH - 1, height - 1),
    text("title", MARGIN, 34, title),
    ...legend,
    ...rows,
    ...axes,
    text("note", MARGIN, bottom + 24, key),
    text("note", MARGIN, bottom + 41, `${machine}; ${date}. The performance page has the details.`),
    "</svg>\n",
  ].join("\n");
}
