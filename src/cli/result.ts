/** The results of a command: its output, its exit status, and errors that carry an exit status. */

import type { Command } from "commander";
import type { Health } from "../client/admin/health.ts";
import { BalsaError, SqlError } from "../model/errors.ts";
import {
  describeError,
  type OnEvent,
  OperatorError,
  type ProgressUpdate,
} from "../model/operator.ts";
import { hideSecrets } from "../std/secrets.ts";
import { joinLines, type Lines } from "../std/terminal-text.ts";
import type { Color } from "./colors.ts";

/** The output streams. Data goes to `out`, and everything else to `err`. */
export interface Streams {
  out(text: string): void;
  err(text: string): void;
}

/**
 * Escapes control characters and the line breaks inside a string, because any text may come from a
 * user of the cluster. To print several lines, pass an array.
 */
export interface Output {
  out(text: Lines): void;
  err(text: Lines, color?: Color): void;
  /**
   * Prints rows or SQL to standard output. Unlike `out`, it leaves the text unchanged unless that
   * is a terminal.
   */
  data(text: Lines, color?: Color): void;
  /** Prints an error, followed by an optional hint. */
  error(error: unknown, hint?: string): void;
  /**
   * Shows a progress bar until the next output, if stderr is a terminal. Pass null to remove it.
   */
  progress(progress: ProgressUpdate | null): void;
}

/** Shows the events of an operation in recovery/ or deploy/. */
export function showEvents(output: Output): OnEvent {
  return (event) => {
    if (event.kind === "progress") output.progress(event.progress);
    else output.err([event.kind === "warning" ? "warning: " : "", event.text, "\n"]);
  };
}

export const EXIT = {
  ok: 0,
  failed: 1,
  /** Invalid or missing arguments. */
  usage: 2,
  /** No node is reachable, or there is no leader. */
  noCluster: 3,
  /** `balsa status` found warnings but no critical problems. */
  warnings: 4,
} as const;

export type ExitCode = (typeof EXIT)[keyof typeof EXIT];

/** Sets the exit status of the process. */
export type Finish = (status: ExitCode) => void;

/** An error that is reported to the user by its message alone. */
export class CliError extends Error {
  override readonly name = "CliError";
  readonly exitCode: ExitCode;

  constructor(exitCode: ExitCode, message: Lines, cause?: unknown) {
    super(joinLines(message), cause === undefined ? {} : { cause });
    this.exitCode = exitCode;
  }
}

/** Thrown when Ctrl-C or another signal stops the command. */
export class Interrupted extends CliError {
  /** @param kept describes the state that the interrupted command leaves behind */
  constructor(kept?: string) {
    super(EXIT.failed, kept === undefined ? "interrupted" : `interrupted; ${kept}`);
  }
}

/**
 * The name to use in suggested commands. A project-local installation is not on the PATH and needs
 * npx.
 */
export const PROGRAM = process.argv[1]?.includes("/node_modules/") ? "npx balsa" : "balsa";

const NO_CLUSTER: ReadonlySet<string> = new Set(["UNAVAILABLE", "NO_LEADER", "PROTOCOL"]);

/**
 * Formats any error for the user. Only an error with its own text can have several lines, so the
 * result is safe for `linesOf`.
 */
export function errorText(error: unknown): string {
  return error instanceof CliError ? hideSecrets(error.message) : describeError(error);
}

/** Whether the error is reported by its message alone. */
function hasOwnText(error: unknown): boolean {
  return error instanceof CliError || error instanceof OperatorError;
}

/** Unwraps an error with its own text to its cause. Other errors are returned unchanged. */
export function causeOf(error: unknown): unknown {
  const cause = hasOwnText(error) ? (error as Error).cause : undefined;
  return cause === undefined ? error : causeOf(cause);
}

/**
 * Formats an error for `--json`. If the cluster caused it, the code and outcome are taken from the
 * cluster's error.
 */
export function errorJson(error: unknown, hint: string): object {
  const cause = causeOf(error);
  const message = errorText(error) + hint;
  if ((cause instanceof BalsaError || cause instanceof SqlError) && !hasOwnText(cause)) {
    const { code } = cause;
    const outcome = cause instanceof BalsaError ? cause.outcome : "not-applied";
    return { code, message: message.replace(`${code}: `, ""), outcome };
  }
  if (cause instanceof Interrupted) return { code: "INTERRUPTED", message };
  const status = exitCodeOf(error);
  const code =
    status === EXIT.usage ? "USAGE" : status === EXIT.noCluster ? "UNAVAILABLE" : "FAILED";
  return { code, message };
}

/** Returns a hint about `--deadline-ms` if the error is a client-side timeout. */
export function deadlineHint(error: unknown): string | undefined {
  const cause = causeOf(error);
  const hasTimedOut = cause instanceof BalsaError && cause.code === "DEADLINE_EXCEEDED";
  return hasTimedOut && !cause.message.includes("--")
    ? "\nTo wait longer, raise --deadline-ms"
    : undefined;
}

/** Returns whether the error means that no node was reachable before the deadline. */
export function isUnreachable(error: unknown): boolean {
  if (hasOwnText(error)) return false;
  return error instanceof BalsaError && (error.facts["last"] ?? error.code) === "UNAVAILABLE";
}

/** Returns a hint on starting a cluster if the command used the default endpoints. */
export function startHint(command: Command | undefined): string | undefined {
  const isDefault = command?.getOptionValueSource("endpoints") === "default";
  return isDefault ? `\nTo start a cluster on this machine, run: ${PROGRAM} cluster` : undefined;
}

export function healthExitCode({ problems }: Health): ExitCode {
  if (problems.some(({ code }) => code === "NO_LEADER")) return EXIT.noCluster;
  if (problems.some(({ severity }) => severity === "critical")) return EXIT.failed;
  return problems.length > 0 ? EXIT.warnings : EXIT.ok;
}

/** Maps any error to an exit status. */
export function exitCodeOf(error: unknown): ExitCode {
  if (error instanceof CliError) return error.exitCode;
  if (!(error instanceof BalsaError)) return EXIT.failed;
  if (error.code === "INVALID_ARGUMENT") return EXIT.usage;
  // The `last` fact is the error code of the final attempt before the deadline.
  if (NO_CLUSTER.has(error.facts["last"] ?? error.code)) return EXIT.noCluster;
  return EXIT.failed;
}
