/** Tests copying and verifying snapshot files. */

import {
  closeSync,
  mkdtempSync,
  openSync,
  readFileSync,
  rmSync,
  writeFileSync,
  writeSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Database from "better-sqlite3";
import { expect, onTestFinished, test } from "vitest";
import {
  copyDatabase,
  describe as manifestOf,
  packDatabases,
} from "../../../../src/engine/shared/copies/copy-databases.ts";
import { readContents } from "../../../../src/engine/shared/data-dir/pack.ts";
import { checkSnapshot } from "../../../../src/engine/supervisor/snapshots/check-pack.ts";
import { StateMachine } from "../../../../src/engine/writer/state-machine/state-machine.ts";
import { encodeBatch } from "../../../../src/wire/statement-codec.ts";
import { writeSeed } from "../../../support/runner/random.ts";
import { inlineWorker } from "../../support/inline-worker.ts";
import { job } from "../../support/toy-processes.ts";

function fresh(): string {
  const dir = mkdtempSync(join(tmpdir(), "balsa-check-"));
  onTestFinished(() => rmSync(dir, { recursive: true, force: true }));
  return dir;
}

/** Returns a function that executes and commits one log entry per call. */
function writer(path: string): (sql: string) => void {
  const core = new StateMachine({ path });
  onTestFinished(() => core.close());
  return (sql) => {
    const index = core.state.appliedIndex + 1;
    const outcome = core.execute({
      ...job(index, encodeBatch([{ sql }])),
      timeMs: 1,
      seed: writeSeed(1),
    });
    expect(outcome.kind).toBe("proposal");
    core.commit({ index, term: 2 });
  };
}

/** Creates a copy of a small database and its manifest. */
async function aCopy() {
  const dir = fresh();
  const write = writer(join(dir, "main.db"));
  write("CREATE TABLE t (x)");
  for (let row = 0; row < 500; row += 1)
    write(`INSERT INTO t VALUES ('row ${row} of some length')`);
  const path = join(dir, "copy.db");
  const at = await packDatabases(join(dir, "main.db"), path);
  const manifest = manifestOf(at, path);
  return { path, expected: manifest };
}

test("a copy passes verification and ends at the entry named in its manifest", async () => {
  const { path, expected } = await aCopy();
  expect(expected).toMatchObject({ index: 501, term: 2 });
  expect(await checkSnapshot(inlineWorker(), path, expected)).toEqual([]);
});

test("E5: a copy is a consistent snapshot even if it is taken during writes", async () => {
  const dir = fresh();
  const write = writer(join(dir, "main.db"));
  write("CREATE TABLE t (x)");
  // Write more pages than one step copies, so that the copy yields between steps.
  for (let row = 0; row < 40; row += 1) write("INSERT INTO t VALUES (zeroblob(500000))");
  const copying = copyDatabase(join(dir, "main.db"), join(dir, "copy.db"));
  let writes = 0;
  const ended = await new Promise<{ index: number }>((resolve, reject) => {
    const next = (): void => {
      write(`INSERT INTO t VALUES ('while it was copied: ${writes}')`);
      writes += 1;
      timer = setImmediate(next);
    };
    let timer = setImmediate(next);
    copying.then(resolve, reject).finally(() => clearImmediate(timer));
  });
  expect(writes).toBeGreaterThan(0);
  const copy = new Database(join(dir, "copy.db"), { readonly: true });
  onTestFinished(() => void copy.close());
  const applied = copy.prepare("SELECT applied_index FROM balsa_meta").pluck().get();
  expect(applied).toBe(ended.index);
  expect(copy.prepare("SELECT count(*) FROM t").pluck().get()).toBe(ended.index - 1);
});

test("E9: a snapshot with the wrong length is rejected", async () => {
  const { path, expected } = await aCopy();
  writeFileSync(path, readFileSync(path).subarray(0, expected.bytes - 4096));
  await expect(checkSnapshot(inlineWorker(), path, expected)).rejects.toThrow(/bytes instead of/);
});

test("E9: a snapshot with one changed byte is rejected", async () => {
  const { path, expected } = await aCopy();
  const file = openSync(path, "r+");
  // Change a byte in the middle of a row, where SQLite's integrity check cannot detect it.
  const at = readFileSync(path).lastIndexOf("of some length");
  expect(at).toBeGreaterThan(0);
  writeSync(file, Buffer.from("O"), 0, 1, at);
  closeSync(file);
  await expect(checkSnapshot(inlineWorker(), path, expected)).rejects.toThrow("the digest differs");
});

/** Checks a pack after overwriting the header of a file's last page, which belongs to a table. */
async function checkWithDamaged(file: "main" | "catalog"): Promise<string[]> {
  const { path, expected } = await aCopy();
  const { catalog, databases } = readContents(path);
  const { offset, bytes } = file === "main" ? databases[0]! : catalog;
  const page = offset + bytes - 4096;
  writeFileSync(path, readFileSync(path).fill(0xff, page, page + 16));
  return checkSnapshot(inlineWorker(), path, manifestOf(expected, path));
}

test("E9: a snapshot with a corrupt catalog is rejected", async () => {
  await expect(checkWithDamaged("catalog")).rejects.toThrow(/its catalog is damaged/);
});

test("E9: a snapshot with a corrupt main is accepted, and the damage is reported", async () => {
  expect(await checkWithDamaged("main")).toEqual([expect.stringMatching(/"main" is damaged/)]);
});

test.each([{ index: 500 }, { term: 3 }])(
  "E9: a snapshot taken at a different log entry than %j is rejected",
  async (other) => {
    const { path, expected } = await aCopy();
    await expect(checkSnapshot(inlineWorker(), path, { ...expected, ...other })).rejects.toThrow(
      "it holds entry 501 of term 2",
    );
  },
);
