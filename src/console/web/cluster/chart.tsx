/** A chart of two recent measurements, with a dashed line for each election. */

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { formatShort, formatTime } from "../ui/format.ts";
import { Card } from "../ui/layout.tsx";
import { themeColor } from "../ui/theme.ts";
import type { ChartPoint, ClusterHistory } from "./history.ts";

type Line = { key: keyof ChartPoint; label: string; tone: "accent" | "second" };

const HEIGHT = 190;
const SPAN_MS_MIN = 30_000;
const FONT = "Inter, system-ui, sans-serif";

export function Chart(props: { title: string; lines: Line[]; history: ClusterHistory }) {
  const { title, lines, history } = props;
  const host = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const [hovered, setHovered] = useState<number | null>(null);

  useLayoutEffect(() => {
    const element = host.current;
    if (element === null) return;
    const chart = new uPlot(options(lines, history, setHovered), [[]], element);
    const sizes = new ResizeObserver(() =>
      chart.setSize({ width: element.clientWidth, height: HEIGHT }),
    );
    const themes = new MutationObserver(() => chart.redraw());
    sizes.observe(element);
    themes.observe(document.documentElement, { attributes: true });
    plot.current = chart;
    return () => {
      sizes.disconnect();
      themes.disconnect();
      chart.destroy();
    };
  }, []);
  useEffect(() => {
    const values = lines.map(({ key }) => history.points.map((point) => point[key] ?? null));
    plot.current?.setData([history.points.map(({ atMs }) => atMs), ...values]);
  }, [history.points]);

  const point = history.points.at(hovered ?? -1);
  const isEmpty = !history.points.some((each) =>
    lines.some(({ key }) => typeof each[key] === "number"),
  );
  const legend = lines.map(({ key, label, tone }) => (
    <span class={`legend ${tone}`}>
      {label} <strong>{typeof point?.[key] === "number" ? formatShort(point[key]) : "–"}</strong>
    </span>
  ));
  return (
    <Card title={title} class="chart" tools={<div class="row push">{legend}</div>}>
      <div ref={host} role="img" aria-label={`${title} over the last minutes`} />
      {isEmpty && <p class="muted">No data yet</p>}
    </Card>
  );
}

function options(
  lines: Line[],
  history: ClusterHistory,
  onHover: (at: number | null) => void,
): uPlot.Options {
  const axis = { stroke: () => themeColor("muted"), font: `11px ${FONT}`, ticks: { show: false } };
  const grid = { stroke: () => themeColor("line"), width: 1 };
  const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 })
    .format;
  const series = lines.map(({ tone }, at) => ({
    stroke: () => themeColor(tone),
    fill: () => themeColor(tone).replace(")", at === 0 ? ", 0.12)" : ", 0)"),
    width: 1.75,
    points: { show: false },
  }));
  return {
    width: 300,
    height: HEIGHT,
    ms: 1,
    padding: [18, 26, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, points: { show: false } },
    scales: {
      x: {
        range: () => {
          const end = history.points.at(-1)?.atMs ?? Date.now();
          return [Math.min(history.points[0]?.atMs ?? end, end - SPAN_MS_MIN), end];
        },
      },
      y: { range: (_plot, _min, max) => [0, Math.max(1, max * 1.1)] },
    },
    axes: [
      {
        ...axis,
        size: 28,
        space: 75,
        grid: { show: false },
        values: (_, times) => times.map(formatTime),
      },
      { ...axis, size: 46, space: 32, grid, values: (_, values) => values.map(compact) },
    ],
    series: [{}, ...series],
    hooks: {
      draw: [(plot) => markElections(plot, history)],
      setCursor: [({ cursor }) => onHover(cursor.idx ?? null)],
    },
  };
}

function markElections(plot: uPlot, { elections }: ClusterHistory): void {
  const { ctx, bbox } = plot;
  const scale = uPlot.pxRatio;
  const color = themeColor("leader");
  ctx.save();
  Object.assign(ctx, { strokeStyle: color, fillStyle: color, lineWidth: scale });
  Object.assign(ctx, {
    font: `600 ${11 * scale}px ${FONT}`,
    textAlign: "right",
    textBaseline: "top",
  });
  ctx.setLineDash([4 * scale, 3 * scale]);
  let free = 0;
  for (const { atMs, leader } of elections) {
    const x = plot.valToPos(atMs, "x", true);
    if (x < bbox.left) continue;
    ctx.beginPath();
    ctx.moveTo(x, 4 * scale);
    ctx.lineTo(x, bbox.top + bbox.height);
    ctx.stroke();
    const label = `Node ${leader} elected `;
    if (x - ctx.measureText(label).width > free) ctx.fillText(label, x, 5 * scale);
    free = x;
  }
  ctx.restore();
}
