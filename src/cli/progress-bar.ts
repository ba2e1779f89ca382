/**
 * A single-line terminal progress bar for long-running commands, cleared before any other output.
 */

import { createRequire } from "node:module";
import type { SingleBar } from "cli-progress";
import type { ProgressUpdate } from "../model/operator.ts";
import { formatBytes } from "../std/format-bytes.ts";
import { terminalText } from "../std/terminal-text.ts";

const require = createRequire(import.meta.url);

const WITH_TOTAL = "[{bar}] {percentage}% {duration_formatted} {text}";
const WITHOUT_TOTAL = "{duration_formatted} {text}";

export class ProgressBar {
  #shown: { readonly bar: SingleBar; readonly format: string } | null = null;
  #step: string | null = null;

  show(progress: ProgressUpdate): void {
    const { step, done = 0, total = null } = progress;
    const format = total === null ? WITHOUT_TOTAL : WITH_TOTAL;
    const payload = { text: progressText(progress) };
    if (this.#shown?.format === format) {
      const { bar } = this.#shown;
      bar.setTotal(total ?? 0);
      bar.update(done, payload);
      // Render now, because SQLite may block the thread, and with it the bar's timer, for the
      // entire step.
      if (step !== this.#step) bar.render();
    } else {
      this.hide();
      const library: typeof import("cli-progress") = require("cli-progress");
      // With `linewrap`, cli-progress truncates long lines itself instead of changing the terminal
      // mode.
      const options = { format, barsize: 20, clearOnComplete: true, linewrap: true };
      this.#shown = { bar: new library.SingleBar(options), format };
      this.#shown.bar.start(total ?? 0, done, payload);
    }
    this.#step = step;
  }

  hide(): void {
    this.#shown?.bar.stop();
    this.#shown = null;
  }
}

function progressText({ step, done, total = null, unit = "bytes" }: ProgressUpdate): string {
  // The step may contain a file or table name, and must stay on one line.
  const name = terminalText(step.replace(/\p{Cc}/gu, " "));
  if (done === undefined) return name;
  const amounts = total === null ? [done] : [Math.min(done, total), total];
  if (unit !== "bytes") return `${amounts.join(" of ")} ${unit}, ${name}`;
  return `${amounts.map(formatBytes).join(" of ")}, ${name}`;
}
