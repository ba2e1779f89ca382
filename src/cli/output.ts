/**
 * A command's output: data, messages, errors and progress. With `--json`, messages and errors are
 * also printed as JSON.
 */

import { appendFileSync } from "node:fs";
import { isatty } from "node:tty";
import { exactText, joinLines, type Lines, linesOf, terminalText } from "../std/terminal-text.ts";
import { type Color, colored } from "./colors.ts";
import { ProgressBar } from "./progress-bar.ts";
import { errorJson, errorText, type Output, type Streams } from "./result.ts";

export interface OutputOptions {
  readonly isJson: boolean;
  /** Whether stderr is a terminal. */
  readonly isTerminal: boolean;
  /** Called before anything is printed. */
  onShow(): void;
}

/** Returns rows or SQL unchanged for a pipe or a file, and escaped for a terminal. */
function dataText(text: Lines, isTerminal: boolean): string {
  return isTerminal ? terminalText(text) : exactText(text);
}

/** Sends standard output to the descriptor that `file` returns, which may be a terminal too. */
export function redirected(output: Output, file: () => number | null): Output {
  return {
    ...output,
    out(text) {
      const fd = file();
      if (fd === null) output.out(text);
      else appendFileSync(fd, terminalText(text));
    },
    data(text, color) {
      const fd = file();
      if (fd === null) output.data(text, color);
      else appendFileSync(fd, dataText(text, isatty(fd)));
    },
  };
}

/** Formats a value as indented JSON. */
export function indentedJson(value: object): string[] {
  return linesOf(`${JSON.stringify(value, null, 2)}\n`);
}

export function openOutput(streams: Streams, options: OutputOptions): Output {
  const { isJson, isTerminal, onShow } = options;
  const bar = new ProgressBar();
  const print = (stream: keyof Streams, text: string, color?: Color) => {
    onShow();
    bar.hide();
    const target = stream === "out" ? process.stdout : process.stderr;
    streams[stream](color === undefined ? text : colored(color, text, target));
  };
  const line = (value: object) => `${JSON.stringify(value)}\n`;
  return {
    out: (text) => print("out", terminalText(text)),
    err(text, color) {
      const shown = isJson ? line({ notice: joinLines(text).trimEnd() }) : text;
      print("err", terminalText(shown), color);
    },
    data: (text, color) => print("out", dataText(text, process.stdout.isTTY), color),
    error(error, hint = "") {
      const text = isJson
        ? line({ error: errorJson(error, hint) })
        : linesOf(`balsa: ${errorText(error)}${hint}\n`);
      print("err", terminalText(text));
    },
    progress(progress) {
      onShow();
      if (progress === null) bar.hide();
      else if (isTerminal) bar.show(progress);
    },
  };
}
