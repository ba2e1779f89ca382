/** Parses a node's JSON log records, and formats them as text. */

import { createRequire } from "node:module";
import type { prettyFactory } from "pino-pretty";

export const LOG_LEVELS = ["debug", "info", "warn", "error", "silent"] as const;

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

/** Returns a function that formats a record, or its JSON, as one line: `[12:03:04.567] INFO: leadership {"term":3}`. */
export function textFormatter(
  hiddenFields: readonly string[] = [],
): (record: LogRecord | string) => string {
  // Loaded on demand, because it is not needed by most commands or by nodes that log JSON.
  const require = createRequire(import.meta.url);
  const pretty: { prettyFactory: typeof prettyFactory } = require("pino-pretty");
  return pretty.prettyFactory({
    colorize: false,
    singleLine: true,
    translateTime: "UTC:HH:MM:ss.l",
    // The fields are formatted here, because pino-pretty unescapes backslashes and treats `pid` and `name` as the logger's own.
    include: "time,level",
    messageFormat: ({ time: _time, level: _level, msg = "", ...fields }) => {
      for (const name of hiddenFields) delete fields[name];
      return Object.keys(fields).length === 0 ? `${msg}` : `${msg} ${JSON.stringify(fields)}`;
    },
  });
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
