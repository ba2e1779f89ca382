/** Runs a program on a pseudo-terminal provided by Python. */

import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { until } from "./command.ts";

const PYTHON = "import pty, sys; sys.exit(pty.spawn(sys.argv[1:]) >> 8)";
/** Each Tab completion starts a process, which is slow on a busy machine. */
const WAIT_MS_MAX = 100_000;
// biome-ignore lint/suspicious/noControlCharactersInRegex: the pattern finds escape sequences
const ESCAPES = /\x1b(?:\[[\d;?]*[A-Za-z]|[78])|\r/g;

export class Terminal {
  /** Everything the program has written, including escape sequences. */
  screen = "";
  readonly ended: Promise<number | null>;
  readonly #child: ChildProcessWithoutNullStreams;
  #shownAt = 0;

  /**
   * Starts the program. It inherits only PATH, because variables such as CI and NO_COLOR would
   * change its output.
   */
  constructor(argv: readonly string[], env: NodeJS.ProcessEnv) {
    const { PATH } = process.env;
    this.#child = spawn("python3", ["-c", PYTHON, ...argv], {
      env: { PATH, TERM: "xterm", ...env },
    });
    this.#child.stdout.setEncoding("utf8").on("data", (text) => {
      this.screen += text;
    });
    this.ended = new Promise((resolve) => this.#child.once("close", resolve));
  }

  type(text: string): void {
    this.#child.stdin.write(text);
  }

  /** Waits for the next match in the output, ignoring escape sequences. */
  async shows(pattern: RegExp): Promise<RegExpExecArray> {
    const rest = () => this.screen.replace(ESCAPES, "").slice(this.#shownAt);
    await until(
      () => pattern.test(rest()),
      () => `${pattern} was not shown:\n${rest()}`,
      WAIT_MS_MAX,
    );
    const found = pattern.exec(rest()) as RegExpExecArray;
    this.#shownAt += found.index + found[0].length;
    return found;
  }

  /** Closes the terminal, which sends SIGHUP to the program. */
  close(): void {
    this.#child.kill("SIGKILL");
  }
}
