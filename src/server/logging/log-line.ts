/** Formats a node's JSON log records as readable lines. */

export const LOG_LEVELS = ["debug", "info", "warn", "error", "silent"] as const;

/** A parsed record; `facts` are its other fields. */
interface LogRecord {
  readonly time: number;
  readonly level: string;
  readonly message: string;
  readonly facts: { readonly [name: string]: unknown };
}

export function parseLogRecord(line: string): LogRecord | null {
  if (!line.startsWith("{")) return null;
  try {
    const { time, level, msg, ...facts } = JSON.parse(line);
    if (typeof time !== "number" || typeof level !== "string") return null;
    return { time, level, message: typeof msg === "string" ? msg : "", facts };
  } catch {
    return null;
  }
}

/** `12:03:04.567 INFO  became leader term=3`, without a newline. */
export function formatLogRecord(record: LogRecord): string {
  const clock = new Date(record.time).toISOString().slice(11, 23);
  const facts = Object.entries(record.facts).map(([name, value]) => ` ${name}=${factText(value)}`);
  return `${clock} ${record.level.toUpperCase().padEnd(5)} ${record.message}${facts.join("")}`;
}

function factText(value: unknown): string {
  const text = typeof value === "string" ? value : JSON.stringify(value);
  return text === undefined || text === "" || /[\s"=]/.test(text)
    ? JSON.stringify(text ?? "")
    : text;
}

/** Facts of log records that `balsa cluster` reacts to. `leader` is 0 if unknown. */
export type NodeEvent =
  | { readonly event: "listening" }
  | { readonly event: "leader"; readonly leader: number; readonly term: number };

export function toNodeEvent(facts: { readonly [name: string]: unknown }): NodeEvent | null {
  const { event, leader, term } = facts;
  if (event === "listening") return { event };
  if (event !== "leader" || typeof leader !== "number" || typeof term !== "number") return null;
  return { event, leader, term };
}
