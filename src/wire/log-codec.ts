/** Codec for balsa.v1.Command, the payload of a "command" log entry. A batch stays encoded. */

import {
  COMMAND_VERSION_DATED,
  COMMAND_VERSION_IMAGE,
  COMMAND_VERSION_MAX,
} from "../model/command-versions.ts";
import { databaseNameOf } from "../model/databases.ts";
import { BalsaError } from "../model/errors.ts";
import { ANONYMOUS } from "../model/users.ts";
import { upgradeAdvice } from "../std/upgrade-advice.ts";
import { NO_BYTES } from "./codec.ts";
import { CommandCodec, TransactionActionCodec } from "./generated/codecs.ts";
import type { Command, LoggedStep } from "./generated/messages.ts";
import { COMMAND } from "./generated/tags.ts";
import { malformed } from "./message-reader.ts";
import { MessageWriter } from "./message-writer.ts";

/**
 * The `Command.version` of entries that use no newer required fields. See "Required fields" in
 * CONTRIBUTING.md.
 */
const COMMAND_VERSION_BASE = 6;

export type LoggedAction = Command["action"];

/** Actions that a node proposes without involving its writer process. Their log time is 0. */
export type NodeAction = Extract<LoggedAction, { readonly kind: "content" | "verdict" }>;

const writer = new MessageWriter();

/**
 * Encodes a command deterministically. A command without a `version` gets the lowest one that has
 * all of its fields.
 */
export function encodeCommand(command: Command): Buffer {
  writer.start();
  if (command.version === undefined) writer.uint32(COMMAND.version).uint32(versionOf(command));
  CommandCodec.write(command, writer);
  return writer.finish();
}

function versionOf({ untrusted, action }: Command): number {
  if (action.kind === "setting" && action.setting.isDated === true) return COMMAND_VERSION_DATED;
  const change = action.kind === "catalog" ? action.change : undefined;
  if (change?.image !== undefined) return COMMAND_VERSION_IMAGE;
  const isMarked = untrusted ?? (change?.untrusted || change?.readOnly);
  const isChained = action.kind === "part" || partCountOf(action) > 0;
  return isMarked === true || isChained ? 7 : COMMAND_VERSION_BASE;
}

/**
 * @throws BalsaError PROTOCOL if the command is malformed, or if its version or action is unknown
 *   to this build
 */
export function decodeCommand(bytes: Uint8Array): Command {
  const version = bytes[0] === COMMAND.version ? (bytes[1] ?? 0) : 0;
  if (version < COMMAND_VERSION_BASE)
    throw malformed(`unsupported log entry format version ${version}`);
  if (version > COMMAND_VERSION_MAX) {
    throw new BalsaError("PROTOCOL", upgradeAdvice(`format version ${version}`));
  }
  try {
    return CommandCodec.decode(bytes);
  } catch (error) {
    if (!(error instanceof BalsaError)) throw error;
    throw new BalsaError("PROTOCOL", upgradeAdvice(error.message));
  }
}

export function encodeNodeAction(action: NodeAction, database?: number): Buffer {
  return encodeWithoutTime(action, database);
}

/** Encodes some steps of a large transaction as an entry of their own. */
export function encodePart(steps: readonly LoggedStep[]): Buffer {
  const transaction = TransactionActionCodec.encode({ steps, nowMs: 0, result: NO_BYTES });
  return encodeWithoutTime({ kind: "part", transaction });
}

/** Whether a command was made by `encodePart`. One that cannot be decoded was not. */
export function isPart(payload: Uint8Array): boolean {
  try {
    return !hasLogTime(payload) && decodeCommand(payload).action.kind === "part";
  } catch {
    return false;
  }
}

/**
 * Returns the steps of a part, or none for any other command.
 * @throws BalsaError PROTOCOL
 */
export function stepsOfPart(payload: Uint8Array): readonly LoggedStep[] {
  const { action } = decodeCommand(payload);
  return action.kind === "part" ? TransactionActionCodec.decode(action.transaction).steps : [];
}

/** Returns how many of the preceding entries are parts of this action. */
export function partCountOf(action: LoggedAction): number {
  return action.kind === "transaction" ? (action.parts ?? 0) : 0;
}

function encodeWithoutTime(action: LoggedAction, database?: number): Buffer {
  const numbers = { timeMs: 0, seed: new Uint8Array(0), session: 0, sequence: 0 };
  return encodeCommand({
    ...numbers,
    acknowledgedThrough: 0,
    user: ANONYMOUS,
    digest: 0,
    database,
    action,
  });
}

/**
 * Decodes a node action, or returns null for any other command and for a verdict on a database.
 * Nearly all other commands have a log time, so they are ruled out without being decoded.
 * @throws BalsaError PROTOCOL
 */
export function decodeNodeAction(payload: Uint8Array): NodeAction | null {
  if (hasLogTime(payload)) return null;
  const { action, database } = decodeCommand(payload);
  if (database !== undefined) return null;
  return action.kind === "verdict" || action.kind === "content" ? action : null;
}

/**
 * Returns the log time at which the leader committed the command, in Unix milliseconds. These times
 * never decrease.
 */
export function commitTimeOf({ timeMs, commitMs = timeMs }: Command): number {
  return commitMs;
}

/**
 * Returns the commit time of an encoded command, or 0 if it has none.
 * @throws BalsaError PROTOCOL
 */
export function readCommitTime(payload: Uint8Array): number {
  return hasLogTime(payload) ? commitTimeOf(decodeCommand(payload)) : 0;
}

/**
 * Returns the database in which an encoded command runs SQL, or null if it runs none.
 * @throws BalsaError PROTOCOL
 */
export function writtenDatabaseOf(payload: Uint8Array): string | null {
  const command = decodeCommand(payload);
  const { kind } = command.action;
  return kind === "batch" || kind === "transaction" ? databaseNameOf(command) : null;
}

/** Checks for the log time field, which directly follows the one-byte version. */
function hasLogTime(payload: Uint8Array): boolean {
  return payload[0] === COMMAND.version && payload[2] === COMMAND.timeMs;
}
