/** Formats numbers and times for display. */

export const formatCount = new Intl.NumberFormat("en", { maximumFractionDigits: 0 }).format;
export const formatShort = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 }).format;
export const formatTime = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" }).format;
/** Swedish has the ISO order: 2026-01-31 14:05:00. The time zone is the browser's. */
export const formatDate = (ms: number) => new Date(ms).toLocaleString("sv");

export function plural(count: number, noun: string): string {
  return `${formatCount(count)} ${noun}${count === 1 ? "" : "s"}`;
}

export function formatDuration(ms: number): string {
  if (ms < 1_000) return `${ms < 10 ? Number(ms.toFixed(1)) : Math.round(ms)}\u00a0ms`;
  if (ms < 120_000) return `${(ms / 1_000).toFixed(1)}\u00a0s`;
  return ms < 7_200_000 ? `${Math.round(ms / 60_000)} min` : `${formatCount(ms / 3_600_000)} h`;
}

export function capitalize(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}
