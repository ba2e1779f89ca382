/** Parses a node's JSON log records, and formats them as text. */

interface LogRecord {
  readonly time: number;
  readonly level: string;
  readonly [field: string]: unknown;
}

/** Parses a line of a node's output. Returns null if the line is not a log record. */
export function parseLogRecord(line: string): LogRecord | null {
  try {
    const record = JSON.parse(line);
    return typeof record.time === "number" && typeof record.level === "string" ? record : null;
  } catch {
    return null;
  }
}

/** Formats a record as one line: `[12:03:04.567] INFO: leadership {"term":3}`. */
export function formatLogRecord(record: LogRecord, hiddenFields: readonly string[] = []): string {
  const { time, level, msg = "", ...fields } = record;
  const shown = Object.entries(fields).filter(([name]) => !hiddenFields.includes(name));
  const rest = shown.length === 0 ? "" : ` ${JSON.stringify(Object.fromEntries(shown))}`;
  return `[${new Date(time).toISOString().slice(11, -1)}] ${level.toUpperCase()}: ${msg}${rest}\n`;
}

/** The log record fields that `balsa cluster` reacts to. `leader` is 0 if no leader is known. */
export type NodeEvent =
  | { readonly event: "listening" }
  | { readonly event: "procedures"; readonly version: string }
  | { readonly event: "leader"; readonly leader: number; readonly term: number };

export function toNodeEvent({ event, leader, term, version }: LogRecord): NodeEvent | null {
  if (event === "listening") return { event };
  if (event === "procedures" && typeof version === "string") return { event, version };
  if (event !== "leader" || typeof leader !== "number" || typeof term !== "number") return null;
  return { event, leader, term };
}
