/** Formats log entries as text with truncated values, or as JSON lines. */

import { CATALOG, isMain } from "../model/databases.ts";
import { ANONYMOUS } from "../model/users.ts";
import type { Entry } from "../raft/entry.ts";
import { type ConfigurationChange, decodeChange } from "../raft/membership.ts";
import { messageOf } from "../std/error-message.ts";
import { unreachable } from "../std/invariant.ts";
import type { Lines } from "../std/terminal-text.ts";
import { upgradeAdvice } from "../std/upgrade-advice.ts";
import { recordReplacer } from "../wire/configuration-codec.ts";
import type { LoggedStep } from "../wire/generated/messages.ts";
import { decodeCommand, stepsOfPart } from "../wire/log-codec.ts";
import { parametersText } from "../wire/parameters-text.ts";
import { type BoundStatement, decodeBatch } from "../wire/statement-codec.ts";
import { cellText, jsonText } from "./cell.ts";

/** Formats an entry as text, with a trailing newline. */
export function entryText(entry: Entry, onUndecodable = (): void => {}): Lines {
  const head = `${entry.index} term ${entry.term} ${entry.kind}`;
  try {
    if (entry.kind === "command") return [`${head} `, commandText(entry.payload)];
    if (entry.kind === "configuration")
      return `${head} ${changeText(knownChange(entry.payload))}\n`;
    return `${head}\n`;
  } catch (error) {
    onUndecodable();
    return `${head} cannot be decoded: ${messageOf(error)}\n`;
  }
}

function commandText(payload: Uint8Array): Lines {
  const { timeMs, session, sequence, user, writeOptions, action } = decodeCommand(payload);
  const sender = user === ANONYMOUS ? "" : ` user ${user}`;
  const name = writeOptions?.database;
  const database = isMain(name) || name === CATALOG ? "" : ` database ${name}`;
  const time = new Date(timeMs).toISOString() + sender + database;
  const owner = session === 0 ? "no session" : `session ${session} sequence ${sequence}`;
  switch (action.kind) {
    case "batch": {
      const { statements, script } = decodeBatch(action.batch);
      return [`${time} ${owner}${script ? " script" : ""}\n`, statements.map(statementText)];
    }
    case "transaction": {
      const what =
        action.procedure === undefined ? "transaction" : `procedure ${cellText(action.procedure)}`;
      const parts = action.parts === undefined ? "" : `, after its ${action.parts} parts`;
      return [`${time} ${owner} ${what}${parts}\n`, statementsOf(action.steps).map(statementText)];
    }
    case "part":
      return ["part of a transaction\n", statementsOf(stepsOfPart(payload)).map(statementText)];
    case "openSession":
      return `${time} opens a session\n`;
    case "resolveTransaction":
      return `${time} ${owner} was not applied\n`;
    case "setting":
      return `${time} ${owner} sets ${action.setting.name} = ${cellText(action.setting.value)}\n`;
    case "catalog":
      if (action.change?.verb === "limit")
        return `${time} ${owner} sets the limits of ${action.change.name} to ${action.change.limits}\n`;
      if (action.change?.move !== undefined)
        return `${time} ${owner} moves the database ${action.change.name}: ${action.change.move.step}\n`;
      return `${time} ${owner} ${action.change?.verb}s the database ${action.change?.name}\n`;
    case "content": {
      const { index, digest } = action.content;
      return index === 0 ? "begins a content check\n" : `content at entry ${index}: ${digest}\n`;
    }
    case "verdict":
      return `majority digest of entry ${action.verdict.index}\n`;
    default:
      return unreachable(action);
  }
}

/** Returns the statements in a transaction's log entry. Reads are not logged. */
function statementsOf(steps: readonly LoggedStep[]): readonly BoundStatement[] {
  return steps.flatMap((step) => {
    return step.kind === "run" && step.batch.length > 0 ? decodeBatch(step.batch).statements : [];
  });
}

function statementText({ sql, args }: BoundStatement): Lines {
  const text = sql.trim().replaceAll(/\s*\n\s*/g, " ");
  const shown = cellText(parametersText(args));
  return [`    ${cellText(text)}\n`, shown === "" ? "" : `      ${shown}\n`];
}

function knownChange(payload: Uint8Array): ConfigurationChange {
  const change = decodeChange(payload);
  if (change === null) throw new Error(upgradeAdvice("an unknown membership change"));
  return change;
}

function changeText(change: ConfigurationChange): string {
  if (change.steps.length === 0) return "leaves the joint configuration";
  const steps = change.steps.map(({ kind, id, record }) => {
    const detail = record === undefined ? "" : ` at ${record.address}`;
    return `${STEPS[kind]} ${id}${detail}`;
  });
  return `${steps.join(", ")}${change.transition === "auto" ? "" : ` (${change.transition})`}`;
}

const STEPS: Record<ConfigurationChange["steps"][number]["kind"], string> = {
  addVoter: "adds voter",
  addLearner: "adds learner",
  remove: "removes node",
  update: "updates the record of node",
};

/** Formats an entry as one line of JSON, without truncating values. */
export function entryJson(entry: Entry, onUndecodable = (): void => {}): string {
  const { index, term, kind } = entry;
  const head = `"index":${index},"term":${term},"kind":${JSON.stringify(kind)}`;
  try {
    return `{${head}${detailJson(entry)}}\n`;
  } catch (error) {
    onUndecodable();
    return `{${head},"error":${JSON.stringify(messageOf(error))}}\n`;
  }
}

function detailJson({ kind, payload }: Entry): string {
  if (kind === "noop") return "";
  if (kind === "configuration")
    return `,"change":${JSON.stringify(knownChange(payload), recordReplacer)}`;
  const { timeMs, user, session, sequence, acknowledgedThrough, action } = decodeCommand(payload);
  const procedure = action.kind === "transaction" ? action.procedure : undefined;
  const context = {
    timeMs,
    user,
    session,
    sequence,
    acknowledgedThrough,
    action: action.kind,
    procedure,
    parts: action.kind === "transaction" ? action.parts : undefined,
  };
  const facts = `,${JSON.stringify(context).slice(1, -1)}`;
  switch (action.kind) {
    case "batch": {
      const { statements, script } = decodeBatch(action.batch);
      return `${facts},"script":${script},"statements":[${statements.map(statementJson)}]`;
    }
    case "transaction":
      return `${facts},"statements":[${statementsOf(action.steps).map(statementJson)}]`;
    case "part":
      return `,"action":"part","statements":[${statementsOf(stepsOfPart(payload)).map(statementJson)}]`;
    case "setting":
      return `${facts},"setting":${JSON.stringify(action.setting)}`;
    case "content":
      return `,"content":${JSON.stringify(action.content)}`;
    case "verdict":
      return `,"verdict":${JSON.stringify(action.verdict)}`;
    default:
      return facts;
  }
}

function statementJson({ sql, args }: BoundStatement): string {
  const values =
    args.kind === "positional"
      ? `[${args.values.map(jsonText)}]`
      : `{${Object.entries(args.values).map(([name, value]) => `${JSON.stringify(name)}:${jsonText(value)}`)}}`;
  return `{"sql":${JSON.stringify(sql)},"args":${values}}`;
}
