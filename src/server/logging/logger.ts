/** Creates a node's pino logger, which writes text or JSON to standard error without blocking. */

import { pino } from "pino";
import type { Logger } from "../../ports/environment.ts";
import { formatLogRecord, type LOG_LEVELS } from "./log-line.ts";
import type { LogWriter } from "./log-writer.ts";

export const LOG_FORMATS = ["auto", "text", "json"] as const;

export type LogLevel = (typeof LOG_LEVELS)[number];
/** `auto` selects text on a terminal and JSON otherwise. */
export type LogFormat = (typeof LOG_FORMATS)[number];

export interface LogOptions {
  readonly level: LogLevel;
  readonly format: LogFormat;
  /** Fields to include in every record. */
  readonly base: object;
}

export function openLogger({ level, format, base }: LogOptions, writer: LogWriter): Logger {
  const isText = format === "text" || (format === "auto" && process.stderr.isTTY === true);
  const asText = { write: (line: string) => writer.write(formatLogRecord(JSON.parse(line))) };
  const formatters = { level: (label: string) => ({ level: label }) };
  return pino({ level, base, formatters }, isText ? asText : writer);
}
