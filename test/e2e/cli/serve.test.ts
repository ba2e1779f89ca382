/** How a `balsa serve` process shuts down. */

import { mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { removeDirectory } from "../../../src/std/files.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { balsa, killAll, RunningCommand } from "../../cli/command.ts";

let dir = "";
let address = "";

beforeEach(async () => {
  dir = mkdtempSync(join(tmpdir(), "balsa-serve-"));
  address = `127.0.0.1:${await freePorts(1)}`;
});

afterEach(() => {
  killAll();
  removeDirectory(dir);
});

function flags(...more: readonly string[]): string[] {
  const own = ["--id", "1", "--dir", dir, "--listen", address, "--peers", `1=${address}`];
  return ["serve", ...own, "--log-format", "json", ...more];
}

test.each(["SIGTERM", "SIGINT", "SIGHUP"] as const)(
  "a node stops cleanly on %s",
  async (signal) => {
    const node = new RunningCommand(flags());
    await node.prints(/"msg":"listening"/);
    node.child.kill(signal);
    expect(await node.ended).toEqual({ code: 0, signal: null });
    expect(node.out).toBe("");
    expect(node.err).toMatch(/"msg":"stopped"\}\n$/);
  },
);

test("balsa serve --until-eof stops at the end of standard input", async () => {
  const node = new RunningCommand(flags("--until-eof"), "pipe");
  await node.prints(/"msg":"listening"/);
  node.child.stdin?.end();
  expect(await node.ended).toEqual({ code: 0, signal: null });
});

test("a stopped node can be restarted immediately", async () => {
  for (let run = 0; run < 3; run++) {
    const node = new RunningCommand(flags());
    await node.prints(/"role":"leader"/);
    node.child.kill(run === 1 ? "SIGKILL" : "SIGTERM");
    await node.ended;
  }
});

test("a node stops even if nothing reads its log output", async () => {
  const node = new RunningCommand(flags("--log-level", "debug"));
  await node.prints(/"role":"leader"/);
  node.child.stderr?.pause();
  for (let at = 0; at < 5; at++) {
    const { code } = await balsa("sql", "SELECT 1", "--endpoints", address);
    expect(code).toBe(0);
  }
  node.child.kill("SIGTERM");
  node.child.stderr?.resume();
  expect((await node.ended).code).toBe(0);
});
