/**
 * Parses interaction scripts.
 *
 * Each command is followed by `----`, its output and a blank line. Output with blank lines is
 * enclosed in two pairs of `----`. Comments and blank lines between commands are preserved, so a
 * script and its transcript differ only in their outputs.
 */

export interface Argument {
  readonly key: string;
  /** This list is empty for a positional argument. */
  readonly values: readonly string[];
}

export interface Command {
  readonly name: string;
  readonly args: readonly Argument[];
}

export interface Directive {
  /** The command's line number, starting at 1. */
  readonly line: number;
  readonly command: Command;
  /** Lines between the command and the `----`. */
  readonly input: readonly string[];
  readonly expected: string;
}

/** Either text that is copied verbatim, or a directive together with its source text. */
export type Part =
  | { readonly kind: "text"; readonly text: string }
  | { readonly kind: "directive"; readonly text: string; readonly directive: Directive };

/** Thrown when a script cannot continue because it is invalid or a node has halted. */
export class ScriptError extends Error {
  override readonly name = "ScriptError";
  readonly line: number;

  constructor(line: number, message: string, options?: ErrorOptions) {
    super(message, options);
    this.line = line;
  }
}

const SEPARATOR = "----";

export function parseCommand(line: string): Command {
  const words = line.match(/[^\s=]+=\([^)]*\)|\S+/g) ?? [];
  const [name = "", ...rest] = words;
  return { name, args: rest.map(parseArgument) };
}

function parseArgument(word: string): Argument {
  const at = word.indexOf("=");
  if (at < 0) return { key: word, values: [] };
  const value = word.slice(at + 1);
  const isList = value.startsWith("(") && value.endsWith(")");
  const values = isList ? value.slice(1, -1).split(/[\s,]+/) : [value];
  return { key: word.slice(0, at), values: values.filter((item) => item !== "") };
}

export function parseScript(text: string): Part[] {
  const source = new Lines(text);
  const parts: Part[] = [];
  for (let line = source.next(); line !== undefined; line = source.next()) {
    const isText = line.trim() === "" || line.trim().startsWith("#");
    parts.push(isText ? { kind: "text", text: `${line}\n` } : parseDirective(line, source));
  }
  return parts;
}

function parseDirective(first: string, source: Lines): Part {
  const line = source.line;
  const called = [first];
  let command = first.trim();
  while (command.endsWith("\\") && source.peek() !== undefined) {
    const more = source.next() ?? "";
    called.push(more);
    command = `${command.slice(0, -1)} ${more.trim()}`;
  }
  const input: string[] = [];
  while (source.peek() !== SEPARATOR) {
    const more = source.next();
    if (more === undefined) throw new ScriptError(line, `no ${SEPARATOR} after: ${first}`);
    called.push(more);
    input.push(more);
  }
  source.next();
  return {
    kind: "directive",
    text: `${called.join("\n")}\n${SEPARATOR}\n`,
    directive: {
      line,
      command: parseCommand(command),
      input: input.map((each) => each.trim()).filter((each) => each !== ""),
      expected: parseExpected(source).join("\n"),
    },
  };
}

function parseExpected(source: Lines): string[] {
  const expected: string[] = [];
  if (source.peek() !== SEPARATOR) {
    while ((source.peek() ?? "").trim() !== "") expected.push(source.next() ?? "");
    return expected;
  }
  source.next();
  for (let line = source.next(); line !== undefined; line = source.next()) {
    if (line === SEPARATOR && source.peek() === SEPARATOR) {
      source.next();
      break;
    }
    expected.push(line);
  }
  return expected;
}

class Lines {
  readonly #lines: readonly string[];
  /** The number of the line that next() last returned, starting at 1. */
  line = 0;

  constructor(text: string) {
    const lines = text.split("\n");
    if (lines[lines.length - 1] === "") lines.pop();
    this.#lines = lines;
  }

  peek(): string | undefined {
    return this.#lines[this.line];
  }

  next(): string | undefined {
    const line = this.peek();
    if (line !== undefined) this.line++;
    return line;
  }
}
