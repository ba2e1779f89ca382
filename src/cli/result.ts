/** What a command gives back: text, an exit status, and errors that carry one. */

import type { Command } from "commander";
import { BalsaError, SqlError } from "../model/errors.ts";
import { messageOf } from "../std/error-message.ts";
import { hideSecrets } from "../std/secrets.ts";
import type { ProgressUpdate } from "./progress-bar.ts";

/** Data go to `out`, everything else to `err`. */
export interface Streams {
  out(text: string): void;
  err(text: string): void;
}

export interface Output extends Streams {
  /** Prints an error. `hint`: text that follows its message. */
  error(error: unknown, hint?: string): void;
  /** Shows a progress bar until the next output, if the error output is a terminal. Null removes it. */
  progress(progress: ProgressUpdate | null): void;
}

export const EXIT = {
  ok: 0,
  failed: 1,
  /** Wrong or missing arguments. */
  usage: 2,
  /** No node answers, or none leads. */
  noCluster: 3,
  /** `balsa status` has found warnings, but no critical problem. */
  warnings: 4,
} as const;

export type ExitCode = (typeof EXIT)[keyof typeof EXIT];

/** Sets the exit status of the process. */
export type Finish = (status: ExitCode) => void;

/** A failure whose message is all that the user needs to see. */
export class CliError extends Error {
  override readonly name = "CliError";
  readonly exitCode: ExitCode;

  constructor(exitCode: ExitCode, message: string, cause?: unknown) {
    super(message, cause === undefined ? {} : { cause });
    this.exitCode = exitCode;
  }
}

/** Ctrl-C or another signal has stopped the command. */
export class Interrupted extends CliError {
  /** `kept`: what remains of the command's work. */
  constructor(kept = "") {
    super(EXIT.failed, kept === "" ? "interrupted" : `interrupted; ${kept}`);
  }
}

/** How a user calls this program: a project's own installation is not in the shell's PATH. */
export const PROGRAM = process.argv[1]?.includes("/node_modules/") ? "npx balsa" : "balsa";

const NO_CLUSTER: ReadonlySet<string> = new Set(["UNAVAILABLE", "NO_LEADER", "PROTOCOL"]);

/**
 * Rethrows an error about a directory on this machine: an UNAVAILABLE there, such as a lock, does not mean that no node answers.
 */
export function failLocally(error: unknown): never {
  if (!(error instanceof BalsaError)) throw error;
  const status = error.code === "INVALID_ARGUMENT" ? EXIT.usage : EXIT.failed;
  throw new CliError(status, error.message, error);
}

/** The text that a user sees for an error of any kind. */
export function errorText(error: unknown): string {
  if (error instanceof BalsaError || error instanceof SqlError) {
    const at = error.statementIndex;
    return hideSecrets(`${error.code}: ${at > 0 ? `statement ${at + 1}: ` : ""}${error.message}`);
  }
  return hideSecrets(messageOf(error));
}

/** The error that a CliError explains, or the error itself. */
export function causeOf(error: unknown): unknown {
  return error instanceof CliError && error.cause !== undefined ? causeOf(error.cause) : error;
}

/** An error as `--json` prints it. Code and outcome are those of the cluster's error, if one is its cause. */
export function errorJson(error: unknown, hint: string): object {
  const cause = causeOf(error);
  const message = errorText(error) + hint;
  if (cause instanceof BalsaError || cause instanceof SqlError) {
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

/** A line that names the flag for a deadline of the command's own client; empty for other errors. */
export function deadlineHint(error: unknown): string {
  const cause = causeOf(error);
  const isLate = cause instanceof BalsaError && cause.code === "DEADLINE_EXCEEDED";
  return isLate && !cause.message.includes("--") ? "\nTo wait longer, raise --deadline-ms" : "";
}

/** Whether no node could be reached until the deadline. */
export function isUnreachable(error: unknown): boolean {
  return error instanceof BalsaError && (error.facts["last"] ?? error.code) === "UNAVAILABLE";
}

/** A line on how to start a cluster, for a command that found no node at the default addresses; else empty. */
export function startHint(command: Command | undefined): string {
  const isDefault = command?.getOptionValueSource("endpoints") === "default";
  return isDefault ? `\nTo start a cluster on this machine, run: ${PROGRAM} cluster` : "";
}

/** The exit status for an error of any kind. */
export function exitCodeOf(error: unknown): ExitCode {
  if (error instanceof CliError) return error.exitCode;
  if (!(error instanceof BalsaError)) return EXIT.failed;
  if (error.code === "INVALID_ARGUMENT") return EXIT.usage;
  // `last`: why no node could serve the request until its deadline.
  if (NO_CLUSTER.has(error.facts["last"] ?? error.code)) return EXIT.noCluster;
  return EXIT.failed;
}
