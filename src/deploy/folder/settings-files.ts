/**
 * Reads the files that an operator may have edited: `node.env`, `balsa-cluster.json` and the
 * bucket's credentials. Errors never quote a value, which may be a secret.
 */

import { readFileSync } from "node:fs";
import { OperatorError } from "../../model/operator.ts";
import { shellWord } from "../../std/shell-command.ts";

export type Variables = { readonly [name: string]: string };

/** Returns a file's text, without a BOM and with `\n` as its line end. */
export function readSettingsFile(path: string): string {
  return settingsText(readFileSync(path), path);
}

/** @throws BalsaError unless the bytes are text in UTF-8 */
export function settingsText(bytes: Uint8Array, name: string): string {
  try {
    const text = new TextDecoder("utf-8", { fatal: true }).decode(bytes);
    if (!text.includes("\0")) return text.replaceAll("\r\n", "\n");
  } catch {}
  throw new OperatorError("REFUSED", `${name} is not text in UTF-8: save it with that encoding`);
}

/** Whether a credentials file has one profile with keys. Other lines could run a program. */
export function isPlainCredentials(text: string): boolean {
  const lines = text.split(/[\r\n]/).filter((line) => !/^\s*([#;]|$)/.test(line));
  const [profile, ...names] = lines.map((line) => `${line.split("=")[0]}`.trim());
  const keys = ["aws_access_key_id", "aws_secret_access_key"];
  const allowed = [...keys, "aws_session_token", "region", "output"];
  const hasKeys = keys.every((key) => names.includes(key));
  return profile === "[default]" && hasKeys && names.every((name) => allowed.includes(name));
}

/** The forms of a value. systemd and a shell read them alike, with one exception. */
const VALUE_FORMS = [
  // The exception is '\'' and '\\', which 0.3.0 and 0.4.0 wrote for a shell. `install` rewrites it.
  /'(?:[^'\p{Cc}]|\t|'\\['\\]')*'/u,
  /"(?:[^"\\$`\p{Cc}]|\t|\\["\\$`])*"/u,
  /(?:[\w@%+=:,./#?*!^{}[\]-]|(?<![=:])~|[^\p{ASCII}\p{Cc}])*/u,
];
/** Captures the name, the longest value that has one of the forms, and the rest of the line. */
const ASSIGNMENT = new RegExp(
  `^[ \\t]*([A-Za-z_]\\w*)=(${VALUE_FORMS.map(({ source }) => source).join("|")})(.*)$`,
  "su",
);
/** Before version 254, systemd continues a comment after a backslash. */
const COMMENT = /^[ \t]*#[^\r]*(?<!\\)$/;
const BLANK = /^[ \t]*$/;

/**
 * Parses a node's environment file, which systemd or a shell may load.
 *
 * @throws BalsaError unless each line is blank, a comment, or `NAME=VALUE` in one of `VALUE_FORMS`
 */
export function parseEnvironment(text: string, path: string): Variables {
  const entries = text.split("\n").flatMap((line, at) => {
    if (BLANK.test(line) || COMMENT.test(line)) return [];
    const [, name, value = "", rest = ""] = ASSIGNMENT.exec(line) ?? [];
    if (name !== undefined && BLANK.test(rest)) return [[name, unquote(value)]];
    const fault = name === undefined ? lineFault(line) : valueFault(value, rest);
    throw new OperatorError("REFUSED", [
      `nothing was changed: line ${at + 1} of ${path} ${fault}, so systemd and a shell would read it differently.\n`,
      "Write NAME=VALUE or NAME='VALUE', and give a comment a line of its own that starts with #",
    ]);
  });
  return Object.fromEntries(entries);
}

/** Formats a line that systemd, a shell and `parseEnvironment` read alike. */
export function environmentLine(name: string, value: string): string {
  // After the '\'' of a shell word, systemd would keep the remaining quotes.
  if (/['\\]/.test(value)) return `${name}="${value.replace(/["\\$`]/g, "\\$&")}"`;
  return `${name}=${shellWord(value)}`;
}

function unquote(value: string): string {
  if (value.startsWith("'")) return value.slice(1, -1).replace(/'\\(.)'/g, "$1");
  return value.startsWith('"') ? value.slice(1, -1).replace(/\\(.)/g, "$1") : value;
}

/** Names the cause of a refusal, for a line that does not start with `NAME=`. */
function lineFault(line: string): string {
  if (line.includes("\r")) return "has a carriage return without a line feed";
  if (/^[ \t]*#/.test(line)) return "is a comment that ends with a backslash";
  if (/^[ \t]*export\s/.test(line)) return 'starts with "export"';
  return /^[ \t]*\w+\s+=/.test(line) ? "has a space before the =" : "is not an assignment";
}

/** Names the cause of a refusal, given the valid start of a value and the text after it. */
function valueFault(value: string, rest: string): string {
  if (/^[ \t]*#/.test(rest)) return "has a comment after the value";
  if (/^[ \t]/.test(rest)) return "has a space outside quotes";
  if (/(?!\t)\p{Cc}/u.test(rest)) return "has a control character";
  const special = /^(?:"[^"]*?)?([$`\\])/.exec(rest)?.[1];
  if (special === "\\") return "has a backslash";
  if (special !== undefined) return `has a ${special} outside single quotes`;
  if (/^['"]/.test(value) || /^['"]/.test(rest))
    return "has quotes that do not enclose the whole value";
  return `has a ${rest[0]} outside quotes`;
}
