/** Runs the command line in this process, with its standard streams and exit status. */

import { closeSync, fstatSync, writeFileSync } from "node:fs";
import { isatty } from "node:tty";
import { withSourcePositions } from "../std/source-positions.ts";
import { runProgram } from "./program.ts";
import { outputEnd } from "./shutdown.ts";

process.on("uncaughtExceptionMonitor", (error) => {
  for (const each of [error, error?.cause]) {
    if (each instanceof Error && each.stack) each.stack = withSourcePositions(each.stack);
  }
});

// Exiting here could interrupt a command between two writes.
process.stdout.on("error", (error) => outputEnd.abort(error));
process.stderr.on("error", () => {});

// Node's stdout stream ignores short writes to a file, which happen when the disk fills up.
// After a stat of a pipe without `bigint`, Node stops resolving the symbolic links of modules,
// which pnpm relies on.
if (fstatSync(1, { bigint: true }).isFile()) {
  process.stdout._write = (chunk, _encoding, done) => {
    try {
      writeFileSync(1, chunk);
    } catch (error) {
      return done(error as Error);
    }
    done();
  };
}

// Node crashes on exit if it tries to reset a terminal that has been closed.
const terminals = [0, 1, 2].filter((fd) => isatty(fd));
process.on("exit", () => {
  for (const fd of terminals) if (!isatty(fd)) closeSync(fd);
});

const status = await runProgram(
  process.argv.slice(2),
  {
    out: (text) => {
      process.stdout.write(text);
      // The error event would fire too late, after the script's next statement has been sent.
      if (process.stdout.errored !== null) outputEnd.abort(process.stdout.errored);
    },
    err: (text) => void process.stderr.write(text),
  },
  process.stderr.isTTY === true,
);
process.stdout.write("", (last) => {
  const error: NodeJS.ErrnoException | null | undefined = outputEnd.signal.reason ?? last;
  // A closed pipe (`balsa sql … | head`) is not a failure.
  if (!error || error.code === "EPIPE") process.exit(status);
  process.stderr.write(`balsa: the output is incomplete: ${error.message}\n`);
  process.exit(status || 1);
});
