/** How a `balsa serve` process shuts down. */

import { mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { foundCluster } from "../../../src/server/founding.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { killAll, RunningCommand } from "../../cli/command.ts";
import { balsa } from "../../cli/in-process.ts";

let dir = "";
let address = "";

beforeEach(async () => {
  dir = mkdtempSync(join(tmpdir(), "balsa-serve-"));
  foundCluster(dir);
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

async function expectCleanStop(node: RunningCommand, signal: NodeJS.Signals): Promise<void> {
  node.child.kill(signal);
  expect(await node.ended).toEqual({ code: 0, signal: null });
  expect(node.out).toBe("");
  expect(node.err).toMatch(/"msg":"stopped"\}\n$/);
}

test("a node stops cleanly on SIGTERM as soon as it is listening", async () => {
  const node = new RunningCommand(flags());
  await node.prints(/"msg":"listening"/);
  await expectCleanStop(node, "SIGTERM");
});

test("balsa serve --until-eof stops at the end of standard input", async () => {
  const node = new RunningCommand(flags("--until-eof"), "pipe");
  await node.prints(/"msg":"listening"/);
  node.child.stdin?.end();
  expect(await node.ended).toEqual({ code: 0, signal: null });
});

test("a node stops cleanly on SIGINT and SIGHUP, and can be restarted immediately, even after SIGKILL", async () => {
  for (const signal of ["SIGINT", "SIGKILL", "SIGHUP"] as const) {
    const node = new RunningCommand(flags());
    await node.prints(/"role":"leader"/);
    if (signal === "SIGKILL") node.child.kill(signal);
    else await expectCleanStop(node, signal);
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
