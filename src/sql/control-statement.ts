/** Recognizes BEGIN, COMMIT, ROLLBACK and PRAGMA foreign_keys, which clients of SQLite send as statements. */

import { nameAt, splitStatements } from "./tokenizer.ts";

export type Control =
  | { readonly kind: "begin"; readonly isReadOnly: boolean; readonly isImmediate: boolean }
  | { readonly kind: "commit" | "rollback" }
  | { readonly kind: "keys"; readonly isOff: boolean }
  /** PRAGMA defer_foreign_keys */
  | { readonly kind: "defer"; readonly isOff: boolean }
  /** Any other statement. */
  | { readonly kind: "none" };

const NONE: Control = { kind: "none" };
/** A fast test first, because most statements are something else. */
const CANDIDATE = /^[\s;]*(?:begin|commit|end|rollback|pragma|--|\/\*)/i;

/** A text with more statements is `none`: the caller would execute only the first. */
export function controlOf(sql: string): Control {
  if (!CANDIDATE.test(sql)) return NONE;
  const [first, second] = splitStatements(sql);
  if (first === undefined || second !== undefined) return NONE;
  const { text, tokens } = first;
  const words = tokens.map((token) => nameAt(text, token) ?? text.slice(token.start, token.end));
  switch (words[0]) {
    case "begin":
      return {
        kind: "begin",
        isReadOnly: words.includes("readonly"),
        isImmediate: words.includes("immediate") || words.includes("exclusive"),
      };
    case "commit":
    case "end":
      return { kind: "commit" };
    case "rollback":
      return words.includes("to") ? NONE : { kind: "rollback" };
    case "pragma":
      return keysOf(words);
    default:
      return NONE;
  }
}

/** PRAGMA [main.]foreign_keys = off | PRAGMA foreign_keys(off) */
function keysOf(words: readonly string[]): Control {
  const [name, sign, value = ""] = words.slice(words[1] === "main" && words[2] === "." ? 3 : 1);
  const kind = name === "foreign_keys" ? "keys" : name === "defer_foreign_keys" ? "defer" : null;
  if (kind === null || (sign !== "=" && sign !== "(")) return NONE;
  if (/^(?:off|0|no|false)$/.test(value)) return { kind, isOff: true };
  return /^(?:on|1|yes|true)$/.test(value) ? { kind, isOff: false } : NONE;
}
