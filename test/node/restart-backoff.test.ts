/** Tests which writer exits are retried with backoff. */

import { expect, test } from "vitest";
import { RestartBackoff } from "../../src/node/writer-driver/restart-backoff.ts";
import type { Environment } from "../../src/ports/environment.ts";

function actionAfter(reason: string) {
  const backoff = new RestartBackoff({} as Environment, () => {});
  return backoff.exited({ reason, executing: [], isLowOnSpace: false, nextIndex: 1 });
}

test.each([
  "SQLITE_FULL: database or disk is full",
  "cannot start a writer process: spawn EMFILE",
  "cannot start a writer process: spawn /usr/bin/node EAGAIN",
  "the process ended with exit code 1: Error: ENFILE: file table overflow, open 'a.js'",
])(
  "a writer that ran out of space, file descriptors or processes is restarted after a delay (%s)",
  (reason) => {
    expect(actionAfter(reason)).toMatchObject({ code: "NO_SPACE" });
  },
);

test.each([
  "cannot start a writer process: spawn /usr/bin/node ENOENT",
  "the process ended with signal SIGKILL",
  "SQLITE_IOERR_WRITE: disk I/O error",
])("a writer that exited for any other reason is restarted immediately (%s)", (reason) => {
  expect(actionAfter(reason)).toBe("restart");
});
