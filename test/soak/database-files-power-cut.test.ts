/**
 * Cuts the power at each step of the operations that change several files of a node. A child
 * process does the work, so that only the syncs that it really makes count.
 */

import { spawnSync } from "node:child_process";
import { copyFileSync, mkdirSync, readdirSync } from "node:fs";
import { dirname, join, relative } from "node:path";
import { serialize } from "node:v8";
import Database from "better-sqlite3";
import { expect, onTestFinished, test } from "vitest";
import {
  describe as manifestOf,
  packDatabases,
} from "../../src/engine/shared/copies/copy-databases.ts";
import { SnapshotDirectory } from "../../src/engine/shared/data-dir/snapshot-directory.ts";
import { convertDirectory } from "../../src/server/convert-directory.ts";
import { freshPath, openCore, TestLeader } from "../engine/support/engine-harness.ts";
import {
  change,
  contentsOf,
  filesOf,
  leaderWith,
  load,
  on,
  recover,
} from "../engine/support/named-harness.ts";
import { copyOf, expectConverted, oldDirectory } from "../releases/old-directory.ts";
import { bundled } from "../support/clusters/bundle.ts";
import { PowerCut, type RewindOptions } from "../support/faults/power-cut.ts";
import { isSoak, seed } from "../support/runner/cases.ts";

const OPTIONS = { tags: ["power-cut"], timeout: 600_000 };
const CUTS: readonly RewindOptions[] = [{}, { keep: 0.5, names: "all", seed }];
const STEPS_MAX = 30;

const PRELUDE = `
  import { readFileSync, writeSync } from "node:fs";
  import { deserialize } from "node:v8";
  const input = deserialize(readFileSync(0));
  const die = (output) => {
    writeSync(1, JSON.stringify(output));
    process.kill(process.pid, "SIGKILL");
  };
`;

/**
 * Applies entries with one open file. A reader keeps a snapshot of "a", so that closing that file
 * does not sync it.
 */
const APPLY = `
  const { default: Database } = await import("better-sqlite3");
  const { StrictStateMachine } = await import("${bundled("test/support/clusters/strict-state-machine.ts")}");
  const core = new StrictStateMachine({ path: input.path, openLimit: { count: 1, keptWals: input.keptWals } });
  let reader;
  let floor = 0;
  for (const entry of input.entries) {
    core.apply([entry]);
    reader ??= new Database(input.read, { readonly: true }).exec("BEGIN; SELECT * FROM balsa_meta");
    if (input.checkpoints.includes(entry.index) && core.checkpoint().complete) floor = core.state.floor;
  }
  die(floor);
`;

const INSTALL = `
  const { SnapshotDirectory } = await import("${bundled("src/engine/shared/data-dir/snapshot-directory.ts")}");
  const { checkSnapshot } = await import("${bundled("src/engine/supervisor/snapshots/check-pack.ts")}");
  const { inlineWorker } = await import("${bundled("test/engine/support/inline-worker.ts")}");
  const directory = new SnapshotDirectory(input.dir);
  await checkSnapshot(inlineWorker(), directory.incoming, input.manifest, directory.incomingNamed);
  await directory.keep(input.manifest);
  directory.onStep = (step) => input.steps-- === 0 && die(step);
  await directory[input.how](input.manifest);
  die("the end");
`;

const CONVERT = `
  const { default: fs } = await import("node:fs");
  const { convertDirectory } = await import("${bundled("src/server/convert-directory.ts")}");
  const { fsyncSync } = fs;
  fs.fsyncSync = (file) => (input.steps-- === 0 ? die(false) : fsyncSync(file));
  (await import("node:module")).syncBuiltinESMExports();
  convertDirectory(input.dir);
  die(true);
`;

/**
 * Runs a program until it calls `die`, and then cuts the power to `dir`.
 * @returns the argument of `die`
 */
function runAndCut<T>(dir: string, program: string, input: object, cut: RewindOptions): T {
  const power = new PowerCut(dir, { realSync: false });
  onTestFinished(() => power.dispose());
  const { stdout, stderr, signal } = spawnSync(
    process.execPath,
    ["--input-type=module", "--eval", PRELUDE + program],
    {
      input: serialize(input),
      env: { ...process.env, ...power.environment() },
      encoding: "utf8",
      timeout: 120_000,
    },
  );
  expect(signal, stderr).toBe("SIGKILL");
  power.rewind(cut);
  return JSON.parse(stdout);
}

test.for([0, 2])(
  "evictions that keep %i WALs, loads and drops lose nothing if the power fails after any entry",
  OPTIONS,
  (keptWals) => {
    const leader = new TestLeader();
    const write = (name: string) => {
      leader.script("CREATE TABLE IF NOT EXISTS t (n); INSERT INTO t VALUES (random())", on(name));
      leader.commit();
    };
    for (const name of ["a", "b"]) {
      change(leader, "create", name);
      write(name);
    }
    const fileOfA = relative(dirname(leader.path), filesOf(leader.path).get("a") as string);
    write("a");
    const plain = new Database(":memory:").exec("CREATE TABLE old (n)").serialize();
    load(leader, "replace", "b", plain);
    write("b");
    change(leader, "drop", "a");
    write("b");
    write("main");
    load(leader, "replace", "main", plain);
    write("main");
    const { log } = leader;
    const expected = contentsOf(leader.path);
    for (let count = 1; count <= log.length; count += 1) {
      for (const [at, cut] of CUTS.entries()) {
        if (!isSoak && at !== count % CUTS.length) continue;
        const path = freshPath();
        const dir = dirname(path);
        // A checkpoint follows either every entry, or only some of them.
        const checkpoints = at === 0 ? log.map(({ index }) => index) : [4, 8];
        const input = {
          path,
          read: join(dir, fileOfA),
          entries: log.slice(0, count),
          checkpoints,
          keptWals,
        };
        const floor = runAndCut<number>(dir, APPLY, input, cut);
        if (at === 0) expect(floor).toBe(count);
        const core = openCore({ path });
        expect(core.state.appliedIndex).toBeGreaterThanOrEqual(floor);
        recover(core, log, floor);
        expect(core.apply(log.slice(core.state.appliedIndex)).mismatch).toBeNull();
        expect(contentsOf(path), `cut ${at} after entry ${count}`).toEqual(expected);
      }
    }
  },
);

test.for(["install", "exchange"])(
  "a power cut at any step of a pack's %s leaves all old or all new databases",
  OPTIONS,
  async (how) => {
    // The old and the new "a" have the same id, as they do on a node that is behind.
    const leader = leaderWith("main", "a", "dropped");
    const { log } = leader;
    const [old, oldEntries] = [contentsOf(leader.path), [...log]];
    change(leader, "drop", "dropped");
    change(leader, "create", "b");
    for (const name of ["main", "a"]) leader.run("INSERT INTO t VALUES (1)", [], on(name));
    leader.commit();
    const pack = freshPath();
    const manifest = manifestOf(await packDatabases(leader.path, pack), pack);
    const seen = new Set<string>();
    for (let steps = 0; steps < STEPS_MAX && !seen.has("the end"); steps += 1) {
      // Both operations share all but their first steps, so each takes one kind of cut.
      const cut = CUTS[(steps + Number(how === "install")) % CUTS.length] as RewindOptions;
      const path = freshPath();
      const dir = dirname(path);
      const core = openCore({ path });
      core.apply(oldEntries);
      core.close();
      const directory = new SnapshotDirectory(dir);
      mkdirSync(directory.path);
      copyFileSync(pack, directory.incoming);
      const step = runAndCut<string>(dir, INSTALL, { dir, manifest, how, steps }, cut);
      seen.add(step);
      // Before an installation, the log has been reset to follow the pack.
      await directory.recover(how === "install" ? manifest : { index: 0, term: 0 }, () => true);
      const isOld = step === "choose" || (step === "sync the choice" && cut.names !== "all");
      expect(contentsOf(path), `before "${step}"`).toEqual(isOld ? old : contentsOf(leader.path));
      expect(readdirSync(directory.path)).toEqual([]);
    }
    expect([...seen]).toEqual(expect.arrayContaining(["rename the databases", "the end"]));
  },
);

test("a power cut before any sync of a directory's conversion loses nothing", OPTIONS, () => {
  // The simulated cut does not keep the modification times that a seal needs.
  const old = oldDirectory("killed");
  let isDone = false;
  for (let steps = 0; steps < STEPS_MAX && !isDone; steps += 1) {
    for (const [at, cut] of CUTS.entries()) {
      if (!isSoak && at !== steps % CUTS.length) continue;
      const dir = copyOf(old);
      isDone = runAndCut<boolean>(dir, CONVERT, { dir, steps }, cut);
      convertDirectory(dir);
      // Nor does it keep symbolic links.
      openCore({ path: join(dir, "main.db") }).close();
      expectConverted(dir, "killed");
    }
  }
  expect(isDone).toBe(true);
});
