/** Which exits of a writer are retried with backoff. */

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
])("a writer that lacked space, files or processes is opened again later: %s", (reason) => {
  expect(actionAfter(reason)).toMatchObject({ code: "NO_SPACE" });
});

test.each([
  "cannot start a writer process: spawn /usr/bin/node ENOENT",
  "the process ended with signal SIGKILL",
  "SQLITE_IOERR_WRITE: disk I/O error",
])("a writer that died of something else is replaced at once: %s", (reason) => {
  expect(actionAfter(reason)).toBe("restart");
});
