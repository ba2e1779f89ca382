/** Creates a node's pino logger, which writes text or JSON to standard error without blocking. */

import { pino } from "pino";
import type { OptionValues } from "../../model/node-options.ts";
import type { Logger } from "../../ports/environment.ts";
import { formatLogRecord } from "./log-line.ts";
import type { LogWriter } from "./log-writer.ts";

export type LogLevel = OptionValues["logLevel"];

export interface LogOptions {
  readonly level: LogLevel;
  readonly format: OptionValues["logFormat"];
  /** Fields to include in every record. */
  readonly base: object;
}

export function openLogger({ level, format, base }: LogOptions, writer: LogWriter): Logger {
  const isText = format === "text" || (format === "auto" && process.stderr.isTTY === true);
  const asText = { write: (line: string) => writer.write(formatLogRecord(JSON.parse(line))) };
  const formatters = { level: (label: string) => ({ level: label }) };
  return pino({ level, base, formatters }, isText ? asText : writer);
}
