/** Tests logging to files, stalled pipes and failing descriptors. */

import { execFileSync, spawn } from "node:child_process";
import { closeSync, constants, mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { LogWriter } from "../../src/server/logging/log-writer.ts";

let dir = "";
beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "balsa-log-"));
});
afterEach(() => rmSync(dir, { recursive: true, force: true }));

test("log lines are written in order", async () => {
  const path = join(dir, "log");
  const descriptor = openSync(path, "w");
  const writer = new LogWriter(descriptor);
  const lines = Array.from({ length: 10_000 }, (_, at) => `line ${at} é\n`);
  for (const line of lines) writer.write(line);
  expect(await writer.flush(5_000)).toBe(true);
  closeSync(descriptor);
  expect(readFileSync(path, "utf8")).toBe(lines.join(""));
});

test("control characters in a log line are escaped", async () => {
  const path = join(dir, "escaped");
  const descriptor = openSync(path, "w");
  const writer = new LogWriter(descriptor);
  writer.write("no such table: \x1b[2J\x9b\n");
  await writer.flush(5_000);
  closeSync(descriptor);
  expect(readFileSync(path, "utf8")).toBe("no such table: \\u001b[2J\\u009b\n");
});

test("B7: a full pipe does not block the node, and lost lines are counted", async () => {
  const path = join(dir, "pipe");
  execFileSync("mkfifo", [path]);
  // Open read-write so that the call does not block, and non-blocking so that no thread hangs.
  const descriptor = openSync(path, constants.O_RDWR | constants.O_NONBLOCK);
  const writer = new LogWriter(descriptor);
  const line = `${"x".repeat(1023)}\n`;
  for (let i = 0; i < 6_000; i++) writer.write(line);
  expect(await writer.flush(100)).toBe(false);

  const reader = spawn("cat", [path], { stdio: ["ignore", "pipe", "inherit"] });
  let text = "";
  reader.stdout.on("data", (chunk) => {
    text += chunk;
  });
  expect(await writer.flush(10_000)).toBe(true);
  closeSync(descriptor);
  await new Promise((resolve) => reader.stdout.once("close", resolve));
  expect(text.length).toBeGreaterThan(4 * 1024 * 1024);
  expect(text).toMatch(/balsa: \d+ log lines dropped\n$/);
});

test("a closed file descriptor causes no error", async () => {
  const descriptor = openSync("/dev/null", "r");
  const writer = new LogWriter(descriptor);
  writer.write("lost\n");
  expect(await writer.flush(5_000)).toBe(true);
  writer.write("lost too\n");
  expect(await writer.flush(5_000)).toBe(true);
  closeSync(descriptor);
});

test("a full disk causes no error, and does not delay a flush", { tags: ["linux"] }, async () => {
  const descriptor = openSync("/dev/full", "w");
  const writer = new LogWriter(descriptor);
  for (let i = 0; i < 6_000; i++) writer.write("x".repeat(1024));
  expect(await writer.flush(5_000)).toBe(true);
  closeSync(descriptor);
});
