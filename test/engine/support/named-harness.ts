/** Helpers for the tests of named databases in the state machine. */

import { renameSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, onTestFinished, vi } from "vitest";
import { DatabaseReaders } from "../../../src/engine/reader/database-readers.ts";
import { readContent } from "../../../src/engine/shared/content/content-digest.ts";
import { catalogOf } from "../../../src/engine/shared/data-dir/pack.ts";
import { withDatabaseFile } from "../../../src/engine/shared/sqlite/database-file.ts";
import {
  CATALOG_FILE,
  type CatalogRow,
  catalogPath,
  databasePath,
  databasesDirectory,
} from "../../../src/engine/shared/tables/catalog.ts";
import { MetaTable } from "../../../src/engine/shared/tables/meta-table.ts";
import { checkSnapshot } from "../../../src/engine/supervisor/snapshots/check-pack.ts";
import type { ContentSnapshot } from "../../../src/engine/worker/content-snapshot.ts";
import type { StateMachine } from "../../../src/engine/writer/state-machine/state-machine.ts";
import { CATALOG } from "../../../src/model/databases.ts";
import type { SnapshotManifest } from "../../../src/ports/snapshot.ts";
import type { Entry } from "../../../src/raft/entry.ts";
import {
  encodeCatalogChange,
  hashPart,
  nextUploadDigest,
} from "../../../src/wire/catalog-codec.ts";
import { decodeRowChunk } from "../../../src/wire/result-codec.ts";
import { encodeStatement } from "../../../src/wire/statement-codec.ts";
import { type Request, TestLeader } from "./engine-harness.ts";
import { inlineWorker } from "./inline-worker.ts";

export const on = (database: string, more: Request = {}): Request => ({
  ...more,
  writeOptions: { database },
});

export function change(
  leader: TestLeader,
  verb: "create" | "drop",
  name: string,
  request: Request = {},
) {
  return leader.execute(encodeCatalogChange({ verb, name }), request);
}

/**
 * Uploads a file to a staging database, in four entries.
 * @returns the fields of the change that loads it
 */
export function stage(leader: TestLeader, staging: string, file: Buffer, digestOf = file) {
  change(leader, "create", staging);
  leader.script("CREATE TABLE part (position, data)", on(staging));
  let sha256 = "";
  for (const [from, to] of [[0, 100], [100]] as const) {
    leader.run("INSERT INTO part VALUES (?, ?)", [from, file.subarray(from, to)], on(staging));
    sha256 = nextUploadDigest(sha256, from, hashPart(digestOf.subarray(from, to)));
  }
  return { staging, sha256, bytes: file.length };
}

/** Like `stage`. @returns the catalog change that loads the file */
export function upload(
  leader: TestLeader,
  verb: "create" | "replace",
  name: string,
  file: Buffer,
  { staging = "_s", digestOf = file } = {},
): Uint8Array {
  const staged = stage(leader, staging, file, digestOf);
  return Uint8Array.from(encodeCatalogChange({ verb, name, ...staged }));
}

/** Loads a file through a staging database, in five entries. */
export function load(
  leader: TestLeader,
  verb: "create" | "replace",
  name: string,
  file: Buffer,
  digestOf = file,
) {
  const outcome = leader.execute(upload(leader, verb, name, file, { digestOf }));
  leader.commit();
  return outcome;
}

/** Creates a leader whose databases each have a table `t`. */
export function leaderWith(...names: string[]): TestLeader {
  const leader = new TestLeader();
  for (const name of names) {
    if (name !== "main") change(leader, "create", name);
    leader.script("CREATE TABLE t (n UNIQUE)", on(name));
  }
  leader.commit();
  return leader;
}

/** Returns the path of each database by name. */
export function filesOf(path: string): Map<string, string> {
  const [main, ...named] = catalogOf(path);
  const rows = [main as CatalogRow, ...named.sort((a, b) => a.name.localeCompare(b.name))];
  return new Map(rows.map(({ name, id }) => [name, databasePath(path, id)]));
}

/** Returns the digests of the data and the sessions of all databases, and lastly of the catalog. */
export function contentsOf(path: string) {
  return [...filesOf(path), [CATALOG, catalogPath(path)] as const].map(([name, file]) =>
    withDatabaseFile(file, { readonly: true }, (database) => ({
      name,
      digest: readContent(database).digest,
      sessions: database.prepare("SELECT * FROM balsa_session").all(),
    })),
  );
}

/** Returns what a leader logs after a content check of this snapshot. */
export function loggedDigests(snapshot: ContentSnapshot): string {
  const found = snapshot.files.map((file) => [file.id, snapshot.read(file).digests?.content]);
  return JSON.stringify(Object.fromEntries(found.filter(([, content]) => content)));
}

export function readersOf(path: string, count = 128) {
  const readers = new DatabaseReaders({ path, openLimit: { count } });
  onTestFinished(() => readers.close());
  const read = (database: string, sql = "SELECT n FROM t ORDER BY n") =>
    decodeRowChunk(
      readers.start(encodeStatement({ sql, args: [] }), database).bytes,
      "auto",
    ).rows.flat();
  return { readers, read };
}

/**
 * Makes the given one of the following SQLite commits fail, and all later ones, as if the writer
 * had died just before it.
 */
export function crashAtCommit(count: number): () => void {
  const { commit } = MetaTable.prototype;
  const spy = vi.spyOn(MetaTable.prototype, "commit").mockImplementation(function (
    this: MetaTable,
    ...args
  ) {
    if (spy.mock.calls.length >= count && count > 0) throw new Error("crashed");
    commit.apply(this, args);
  });
  onTestFinished(() => spy.mockRestore());
  return () => spy.mockRestore();
}

/** Checks the files, and lists the quarantined databases with their reasons. */
export function faultsOf(core: StateMachine): string {
  core.detectChange();
  return core.health.quarantined.map(({ name, reason }) => `${name}: ${reason}`).join("\n");
}

/** Returns a function that puts the file back into its current state. */
export function saved(file: string): () => void {
  const bytes = withDatabaseFile(file, { readonly: true }, (database) => database.serialize());
  return () => {
    for (const suffix of ["-wal", "-shm"]) rmSync(file + suffix, { force: true });
    writeFileSync(file, bytes);
  };
}

/** Recovers as a node does, `size` entries at a time. The log has lost its entries up to `base`. */
export function recover(core: StateMachine, log: readonly Entry[], base = 0, size = 2): void {
  const { appliedIndex } = core.state;
  for (let next = core.recover([]); next !== null; ) {
    expect(next).toBeGreaterThan(base);
    next = core.recover(log.slice(next - 1, Math.min(next - 1 + size, appliedIndex)));
  }
}

/** Applies the rest of the log. */
export function catchUp(core: StateMachine, log: readonly Entry[]): void {
  expect(core.apply(log.slice(core.state.appliedIndex)).mismatch).toBeNull();
  expect(core.state.appliedIndex).toBe(log.length);
}

/**
 * Checks a pack that is named main.db, and makes its directory that of a node.
 * @returns the findings
 */
export async function install(pack: string, manifest: SnapshotManifest): Promise<string[]> {
  const dir = databasesDirectory(pack);
  const findings = await checkSnapshot(inlineWorker(), pack, manifest, dir);
  renameSync(join(dir, CATALOG_FILE), catalogPath(pack));
  return findings;
}
