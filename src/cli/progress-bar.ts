/** The progress bar of long commands: one line on a terminal, which is removed before any other output. */

import { createRequire } from "node:module";
import type { SingleBar } from "cli-progress";

const require = createRequire(import.meta.url);

export interface ProgressUpdate {
  /** What the command is doing, such as `copying`. */
  readonly step: string;
  /** Absent if the step reports no amount. */
  readonly done?: number;
  /** Absent or null if it is unknown. */
  readonly total?: number | null;
  /** Of `done` and `total`, in the plural. Default `bytes`. */
  readonly unit?: string;
}

const WITH_TOTAL = "[{bar}] {percentage}% {duration_formatted} {text}";
const WITHOUT_TOTAL = "{duration_formatted} {text}";

export class ProgressBar {
  #shown: { readonly bar: SingleBar; readonly format: string } | null = null;
  #step = "";

  show(progress: ProgressUpdate): void {
    const { step, done = 0, total = null } = progress;
    const format = total === null ? WITHOUT_TOTAL : WITH_TOTAL;
    const payload = { text: progressText(progress) };
    if (this.#shown?.format === format) {
      const { bar } = this.#shown;
      bar.setTotal(total ?? 0);
      bar.update(done, payload);
      // SQLite may block the thread, and so the bar's timer, for all of a step.
      if (step !== this.#step) bar.render();
    } else {
      this.hide();
      const library: typeof import("cli-progress") = require("cli-progress");
      // With `linewrap` it cuts long lines itself, and changes no mode of the terminal.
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
  // A step may name a file or a table.
  const name = step.replace(/\p{Cc}/gu, " ");
  if (done === undefined) return name;
  const amounts = total === null ? [done] : [Math.min(done, total), total];
  if (unit !== "bytes") return `${amounts.join(" of ")} ${unit}, ${name}`;
  return `${amounts.map((bytes) => (bytes / 1e6).toFixed(1)).join(" of ")} MB, ${name}`;
}
