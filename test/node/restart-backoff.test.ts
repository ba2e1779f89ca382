/** Tests which writer exits are retried with backoff, and which are reported as a problem. */

import { expect, test } from "vitest";
import { RestartBackoff } from "../../src/node/writer-driver/restart-backoff.ts";
import type { Environment } from "../../src/ports/environment.ts";

function backoffAt(monotonicMs: () => number): RestartBackoff {
  return new RestartBackoff({ monotonicMs } as Environment, () => {});
}

function actionAfter(reason: string, backoff = backoffAt(() => 0)) {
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

test("three crashes within five minutes are a problem, even if the writer made progress in between", () => {
  let minutes = 0;
  const backoff = backoffAt(() => minutes * 60_000);
  const crashAt = (at: number, reason = "signal SIGSEGV") => {
    minutes = at;
    actionAfter(reason, backoff);
    backoff.reset();
    return backoff.problems(2);
  };
  expect([crashAt(0), crashAt(3), crashAt(4, "SQLITE_FULL"), crashAt(6)].flat()).toEqual([]);
  expect(crashAt(7, "exit code 1:\n  oops")).toMatchObject([
    { code: "WRITER_CRASHING", message: expect.stringMatching(/node 2 .*: exit code 1: oops$/) },
  ]);
  minutes = 8;
  expect(backoff.problems(2)).toEqual([]);
});

test.for([
  ["SIGKILL", "progress", "restart"],
  ["SIGKILL", "no progress", "quarantine"],
  ["SIGKILL", "a repair has begun", "quarantine"],
  ["SIGSEGV", "progress", "quarantine"],
] as const)("a second %s in a database after %s leads to a %s", ([signal, between, action]) => {
  const backoff = backoffAt(() => 0);
  const exit = {
    reason: `the process ended with signal ${signal}`,
    executing: [],
    isLowOnSpace: false,
    nextIndex: 5,
  };
  backoff.exited(exit);
  if (between !== "no progress") backoff.reset();
  expect(
    backoff.exited({ ...exit, isInDatabase: true, isRepairing: between === "a repair has begun" }),
  ).toBe(action);
});
