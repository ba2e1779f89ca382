/**
 * Simulates power cuts on real files to check that FsDisk makes the system calls required for
 * durability.
 */

import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, realpathSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, expect, onTestFinished, test } from "vitest";
import { FsDisk } from "../../src/log/fs-disk.ts";
import { openLog } from "../../src/log/open-log.ts";
import type { SegmentedLog } from "../../src/log/segmented-log.ts";
import { PowerCut } from "../support/faults/power-cut.ts";

const SOURCE = new URL("../../src/log/", import.meta.url).href;

/** Runs `program` with an open log in ROOT/a/log until it calls `die()`, and returns its output. */
function run(root: string, cut: PowerCut, platform: string, program: string): string {
  const code = `
    import { FsDisk } from "${SOURCE}fs-disk.ts";
    import { openLog } from "${SOURCE}open-log.ts";
    Object.defineProperty(process, "platform", { value: "${platform}" });
    const disk = new FsDisk();
    const dir = process.env.ROOT + "/a/log";
    const log = openLog({ dir, nodeId: 1, disk, segmentBytes: 4096 });
    const entry = (index) => ({ index, term: 1, kind: "command", payload: Buffer.alloc(700, index) });
    const die = () => process.kill(process.pid, "SIGKILL");
    ${program}
  `;
  const result = spawnSync(
    process.execPath,
    ["--import=tsx", "--input-type=module", "--eval", code],
    {
      env: { ...process.env, ...cut.environment(), ROOT: root },
      encoding: "utf8",
      timeout: 60_000,
    },
  );
  if (result.signal !== "SIGKILL") throw new Error(`the program failed: ${result.stderr}`);
  return result.stdout;
}

describe("a power cut", { tags: ["power-cut"], timeout: 60_000 }, () => {
  function begin(): { root: string; cut: PowerCut } {
    const parent = realpathSync(mkdtempSync(join(tmpdir(), "balsa-log-cut-")));
    const root = join(parent, "root");
    mkdirSync(root);
    const cut = new PowerCut(root, { realSync: false });
    onTestFinished(async () => {
      // Logs prepare segments in the background, and that work must finish before the directory is
      // removed.
      await Promise.all(
        opened.splice(0).map((log) => new Promise<void>((done) => log.close(done))),
      );
      cut.dispose();
      rmSync(parent, { recursive: true, force: true });
    });
    return { root, cut };
  }

  const opened: SegmentedLog[] = [];
  const reopen = (root: string): SegmentedLog => {
    const dir = join(root, "a", "log");
    const log = openLog({ dir, nodeId: 1, disk: new FsDisk(), segmentBytes: 4096 });
    opened.push(log);
    return log;
  };

  test.each(["linux", "darwin"])(
    "F1: acknowledged entries survive a power cut (%s)",
    (platform) => {
      const { root, cut } = begin();
      run(
        root,
        cut,
        platform,
        // Write enough entries to fill several segments, so that prepared segments are used.
        `const next = (index) => {
         if (index > 12) die();
         log.append({ currentTerm: 1, votedFor: 1, commitIndex: 0 }, [entry(index)], () => next(index + 1));
       };
       next(1);`,
      );
      cut.rewind();
      const log = reopen(root);
      expect(log.lastIndex()).toBe(12);
      expect(log.hardState.currentTerm).toBe(1);
      expect(log.entries(12, 13, 1e9)[0]?.payload[0]).toBe(12);
    },
  );

  test.each(["linux", "darwin"])(
    "F1: an acknowledged identity survives a power cut (%s)",
    (platform) => {
      const { root, cut } = begin();
      run(
        root,
        cut,
        platform,
        `const formed = { clusterId: "c".repeat(32), phase: "formed", members: [1, 2, 3] };
       log.setIdentity({ ...log.identity, ...formed }, die);`,
      );
      cut.rewind();
      expect(reopen(root).identity).toMatchObject({ phase: "formed", members: [1, 2, 3] });
    },
  );

  test("F1: the identity created at first startup survives a power cut", () => {
    const { root, cut } = begin();
    const printed = run(
      root,
      cut,
      "darwin",
      "console.log(log.identity.incarnation); setImmediate(die);",
    );
    cut.rewind();
    expect(`${reopen(root).identity.incarnation}\n`).toBe(printed);
  });

  test("F1: opening a log syncs any data that a killed process left in the page cache", () => {
    const { root, cut } = begin();
    run(root, cut, "darwin", "die();");
    cut.rewind();
    const { incarnation } = reopen(root).identity;
    run(root, cut, "darwin", "console.log(log.identity.incarnation); setImmediate(die);");
    cut.rewind();
    expect(reopen(root).identity.incarnation).toBe(incarnation);
  });
});
