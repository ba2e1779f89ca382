/**
 * A command's output: data, messages, errors and progress. With `--json`, messages and errors are
 * also printed as JSON.
 */

import { terminalText } from "../std/terminal-text.ts";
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
    err: (text, color) =>
      print("err", terminalText(isJson ? line({ notice: text.trimEnd() }) : text), color),
    data: (text, color) => print("out", process.stdout.isTTY ? terminalText(text) : text, color),
    error(error, hint = "") {
      const text = isJson
        ? line({ error: errorJson(error, hint) })
        : `balsa: ${errorText(error)}${hint}\n`;
      print("err", terminalText(text));
    },
    progress(progress) {
      onShow();
      if (progress === null) bar.hide();
      else if (isTerminal) bar.show(progress);
    },
  };
}
