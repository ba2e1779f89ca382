import { execFileSync } from "node:child_process";
import {
  copyFileSync,
  mkdtempSync,
  readFileSync,
  realpathSync,
  rmSync,
  truncateSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type Database from "better-sqlite3";
import { afterEach, beforeEach, expect, test } from "vitest";
import {
  addChecksums,
  ignoreChecksums,
  removeChecksums,
  resumeChecksums,
  suspendChecksums,
} from "../../../../src/engine/shared/copies/checksum-files.ts";
import { withDatabaseFile } from "../../../../src/engine/shared/sqlite/database-file.ts";
import {
  checkWal,
  createWithChecksums,
  hasChecksums,
  isMarked,
  openConnection,
  pageDamage,
  verifyPages,
} from "../../../../src/engine/shared/sqlite/page-checksums.ts";
import { PinnedFile } from "../../../../src/engine/worker/page-snapshot.ts";
import { flipByte } from "../../../support/faults/damage.ts";
import { cases, seed } from "../../../support/runner/cases.ts";
import { randomOf } from "../../../support/runner/random.ts";

const PAGE = 4096;
/** Rows in leaves and overflow pages, an index, and free pages. */
const FILL = `
  CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT UNIQUE, body BLOB);
  WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 120)
    INSERT INTO t SELECT i, printf('name %0100d', i), CAST(printf('%.*c', i * 97, char(65 + i % 26)) AS BLOB) FROM n;
  DELETE FROM t WHERE id % 7 = 0`;

let dir: string;
let path: string;
let open: Database.Database[];

beforeEach(() => {
  dir = realpathSync(mkdtempSync(join(tmpdir(), "balsa-checksums-")));
  [path, open] = [join(dir, "a.db"), []];
});
afterEach(() => {
  for (const database of open) database.close();
  rmSync(dir, { recursive: true });
  pageDamage.take();
});

/** Creates a database whose commits stay in its WAL until it is closed. */
function create(pragmas = ""): Database.Database {
  const database = createWithChecksums(path).defaultSafeIntegers(true);
  open.push(database);
  return database.exec(
    `${pragmas}; PRAGMA journal_mode = WAL; PRAGMA wal_autocheckpoint = 0; ${FILL}`,
  );
}

function content(database: Database.Database): string {
  const rows = database.prepare("SELECT rowid || name || hex(body) FROM t").pluck().all();
  const names = database.prepare("SELECT name FROM t ORDER BY name").pluck().all();
  return [...rows, ...names].join();
}

const contentOf = (file: string) => withDatabaseFile(file, { readonly: true }, content);

/** Returns the content of a file, or SQLite's error code. */
function outcomeOf(file: string): string {
  try {
    return contentOf(file);
  } catch (error) {
    return `${(error as NodeJS.ErrnoException).code}`;
  }
}

function change(file: string, edit: (bytes: Buffer) => unknown): void {
  const bytes = readFileSync(file);
  edit(bytes);
  writeFileSync(file, bytes);
}

/** Returns a copy of the database as a crash would leave it. */
function crashed(name = "crashed"): string {
  const copy = join(dir, `${name}.db`);
  rmSync(`${copy}-shm`, { force: true });
  for (const suffix of ["", "-wal"]) copyFileSync(path + suffix, copy + suffix);
  return copy;
}

/** Runs SQL in a process that knows nothing of the checksums. @returns the query's value */
function inPlainSqlite(script: string, query = "PRAGMA integrity_check"): string {
  const code = `const [, path, script, query] = process.argv;
    console.log(require("better-sqlite3")(path).exec(script).prepare(query).pluck().get())`;
  return execFileSync(process.execPath, ["-e", code, path, script, query], {
    encoding: "utf8",
  }).trim();
}

test("a damaged byte anywhere in a file gives an error or the right rows", () => {
  const expected = content(create());
  open.pop()?.close();
  const [intact, random] = [readFileSync(path), randomOf(seed)];
  // The header and the trailer of the first page decide whether the others are checked.
  const places = [...Array(100).keys(), ...Array.from({ length: 24 }, (_, at) => PAGE - 1 - at)];
  for (let count = 0; count < cases(1_500); count++)
    places.push(Math.floor(random() * intact.length));
  const outcomes = new Set<string>();
  for (const at of places) {
    writeFileSync(path, intact);
    flipByte(path, at, 1 << Math.floor(random() * 8));
    const outcome = outcomeOf(path);
    outcomes.add(outcome === expected ? "right" : outcome.slice(0, 30));
    if (outcome === expected)
      expect(withDatabaseFile(path, { readonly: true }, hasChecksums)).toBe(true);
  }
  expect([...outcomes].sort()).toEqual(
    ["SQLITE_CORRUPT", "right"]
      .concat(outcomes.has("SQLITE_NOTADB") ? ["SQLITE_NOTADB"] : [])
      .sort(),
  );
});

test.each([
  ["zeroed", (bytes: Buffer, at: number) => bytes.fill(0, at, at + PAGE)],
  ["replaced by another page", (bytes: Buffer, at: number) => bytes.copy(bytes, at, at - PAGE, at)],
])("the last page of a long value fails its check if it is %s", (_, edit) => {
  const database = createWithChecksums(path);
  database
    .exec("CREATE TABLE t (name, body); INSERT INTO t VALUES ('a', randomblob(20000))")
    .close();
  const pages = readFileSync(path).length / PAGE;
  change(path, (bytes) => edit(bytes, bytes.length - PAGE));
  expect(outcomeOf(path)).toBe("SQLITE_CORRUPT");
  expect(pageDamage.take()).toEqual({
    path,
    reason: `page ${pages} of ${path} does not match its checksum`,
  });
});

test("a damaged page in the WAL is found there, and still after a checkpoint has copied it", () => {
  const writer = create();
  flipByte(
    `${path}-wal`,
    readFileSync(`${path}-wal`).lastIndexOf(`name ${"0".repeat(97)}120`) + 10,
  );
  expect(outcomeOf(path)).toBe("SQLITE_CORRUPT");
  writer.pragma("wal_checkpoint(TRUNCATE)");
  expect(outcomeOf(path)).toBe("SQLITE_CORRUPT");
});

test("a page that SQLite has freed without writing it is not damage", () => {
  const database = createWithChecksums(path);
  open.push(database);
  database.exec(`PRAGMA auto_vacuum = INCREMENTAL; PRAGMA journal_mode = WAL;
      CREATE TABLE a (n); INSERT INTO a VALUES (1); CREATE TABLE b (n)`);
  const rebuild = `CREATE TABLE c (n); CREATE TABLE d (n); INSERT INTO c SELECT * FROM a;
      DROP TABLE a; ALTER TABLE c RENAME TO a; DROP TABLE d`;
  for (const between of ["", "PRAGMA wal_checkpoint(TRUNCATE)", ""])
    database.exec(`BEGIN; ${rebuild}; COMMIT; ${between}`);
  database.exec("PRAGMA wal_checkpoint(TRUNCATE)");
  const bytes = readFileSync(path);
  verifyPages(path, bytes, PAGE, 1, bytes.length / PAGE);
  expect(database.prepare("SELECT n FROM a").pluck().all()).toEqual([1]);
});

test("a truncated file is damaged, even if its WAL hides that from SQLite", () => {
  const writer = create();
  writer.exec(
    "INSERT INTO t VALUES (999, 'last', randomblob(300000)); PRAGMA wal_checkpoint(TRUNCATE)",
  );
  writer.exec("PRAGMA user_version = 1");
  truncateSync(path, readFileSync(path).length - PAGE);
  expect(outcomeOf(path)).toBe("SQLITE_CORRUPT");
});

test.each([
  ["NONE", "checked"],
  ["NONE", "checkpointed"],
  ["INCREMENTAL", "opened"],
  ["INCREMENTAL", "checked"],
  ["INCREMENTAL", "checked and checkpointed"],
])("the lost end of a file with auto_vacuum %s stays damage once it is %s", (mode, steps) => {
  create(`PRAGMA auto_vacuum = ${mode}`).exec(`
    CREATE TABLE last (v); INSERT INTO last VALUES (randomblob(300000)); DELETE FROM t WHERE id = 100;
    PRAGMA wal_checkpoint(TRUNCATE); PRAGMA user_version = 1`);
  const copy = crashed();
  truncateSync(copy, readFileSync(copy).length - PAGE);
  const pinned = new PinnedFile(copy);
  const snapshot = pinned.snapshot();
  expect(() => snapshot.read(0, Buffer.alloc(snapshot.pageCount * PAGE))).toThrow("malformed");
  pinned.close();
  const writer = openConnection(copy);
  open.push(writer);
  if (steps.includes("checked")) expect(checkWal(writer)).toBe(true);
  if (steps.includes("checkpointed")) writer.pragma("wal_checkpoint");
  // SQLite itself would accept zeros as the last page of a value.
  const read = (reader: Database.Database) => reader.prepare("SELECT v FROM last").get();
  expect(() => withDatabaseFile(copy, { readonly: true }, read)).toThrow("malformed");
});

test("no sequence of statements makes an intact file or its copy look damaged", async () => {
  const random = randomOf(seed);
  const pick = <T>(...choices: T[]) => choices[Math.floor(random() * choices.length)] as T;
  const table = () => pick("a", "b", "c", "d");
  const statement = () =>
    pick(
      `CREATE TABLE IF NOT EXISTS ${table()} (n UNIQUE, v)`,
      `CREATE INDEX IF NOT EXISTS i${table()} ON ${table()} (v)`,
      `DROP TABLE IF EXISTS ${table()}`,
      `DROP INDEX IF EXISTS i${table()}`,
      `INSERT INTO ${table()} VALUES (random(), zeroblob(${pick(1, 900, 5_000, 90_000)}))`,
      `DELETE FROM ${table()} ${pick("", "WHERE rowid % 2")}`,
      `PRAGMA incremental_vacuum(${pick(1, 100)})`,
      pick("SAVEPOINT s", "ROLLBACK TO s", "RELEASE s"),
    );
  for (let run = 0; run < cases(1_000, 60); run += 1) {
    const [file, copy] = [join(dir, `${run}.db`), join(dir, `${run}-copy.db`)];
    const writer = createWithChecksums(file).exec(`PRAGMA page_size = ${pick(512, 4096)};
      PRAGMA auto_vacuum = ${pick("NONE", "FULL", "INCREMENTAL", "INCREMENTAL")}; PRAGMA synchronous = OFF;
      PRAGMA journal_mode = WAL; PRAGMA cache_size = ${pick(1, 2_000)}`);
    const reader = openConnection(file, { readonly: true });
    for (let transaction = 0; transaction < 25; transaction += 1) {
      writer.exec("BEGIN");
      for (let left = pick(1, 4, 12); left > 0; left -= 1) {
        try {
          writer.exec(statement());
        } catch (error) {
          expect(`${error}`, `run ${run}`).toContain("no such");
        }
      }
      writer.exec(pick("COMMIT", "COMMIT", "ROLLBACK"));
      // A reader makes a checkpoint partial.
      if (random() < 0.3)
        reader.exec(reader.inTransaction ? "END" : "BEGIN; PRAGMA schema_version");
      if (random() < 0.3) writer.pragma("wal_checkpoint(PASSIVE)");
      expect(checkWal(writer), `run ${run}`).toBe(true);
      withDatabaseFile(file, { readonly: true }, (database) => database.serialize());
      expect(pageDamage.take(), `run ${run}`).toBeNull();
    }
    reader.close();
    await writer.backup(copy);
    writer.close();
    for (const each of [file, copy])
      verifyPages(each, readFileSync(each), readFileSync(each).readUInt16BE(16), 1, 2 ** 32);
    for (const each of [file, copy]) rmSync(each);
  }
});

test("a connection that has met a damaged page writes nothing more", () => {
  create().exec("CREATE TABLE other (a)");
  open.pop()?.close();
  flipByte(path, readFileSync(path).indexOf("DDDDDDDD"));
  withDatabaseFile(path, {}, (database) => {
    database.exec("SELECT * FROM other");
    expect(() => content(database)).toThrow("malformed");
    expect(() => database.exec("INSERT INTO other VALUES (1)")).toThrow("malformed");
  });
});

test.each([512, 4096, 65536])(
  "a WAL with pages of %i bytes is recovered whole, also with overwritten frames",
  (size) => {
    const writer = create(`PRAGMA page_size = ${size}; PRAGMA cache_size = 2`);
    writer.exec(`BEGIN; UPDATE t SET name = name || 'a'; SAVEPOINT s; DELETE FROM t; ROLLBACK TO s;
    UPDATE t SET name = name || 'b', body = body || body; COMMIT; INSERT INTO t (name) VALUES ('last')`);
    expect(contentOf(crashed())).toBe(content(writer));
  },
);

/** Ways in which a WAL loses the frames after its first `at` bytes. */
const LOSSES: Record<string, (wal: string, at: number) => void> = {
  "a flipped byte": (wal, at) => flipByte(wal, at + 100),
  "a lost end": (wal, at) => truncateSync(wal, at),
  "a zeroed end": (wal, at) => writeFileSync(wal, readFileSync(wal).fill(0, at)),
};
const TOTAL_LOSSES: typeof LOSSES = {
  "a damaged header": (wal) => flipByte(wal, 1),
  "a damaged salt": (wal) => flipByte(wal, 21),
  "a deleted file": (wal) => rmSync(wal),
};

/** Makes two commits, and a third that a reader keeps the checkpoint from copying. */
function commitAndCheckpoint(writer: Database.Database, checkpoint: string): void {
  writer.exec(
    "UPDATE t SET name = name || 'a' WHERE id = 1; UPDATE t SET body = NULL WHERE id = 100",
  );
  if (checkpoint === "partial") {
    open.push(openConnection(path).exec("BEGIN; PRAGMA schema_version"));
    writer.exec("UPDATE t SET name = name || 'b' WHERE id < 60");
  }
  if (checkpoint !== "no") writer.pragma("wal_checkpoint(PASSIVE)");
}

test.each([
  ...Object.keys(LOSSES).map((loss) => [loss, "no", "before"]),
  ...Object.keys({ ...LOSSES, ...TOTAL_LOSSES }).flatMap((loss) => [
    [loss, "a complete", "after"],
    [loss, "partial", "refused"],
  ]),
])("a WAL with %s after %s checkpoint and a crash gives: %s", (loss, checkpoint, outcome) => {
  const writer = create();
  const [before, at] = [content(writer), readFileSync(`${path}-wal`).length];
  commitAndCheckpoint(writer, checkpoint);
  const copy = crashed();
  ({ ...LOSSES, ...TOTAL_LOSSES })[loss]?.(`${copy}-wal`, at);
  const expected = { before, after: content(writer) }[outcome] ?? outcome;
  // Any connection may be the first to open the file, and the last to close it.
  const bytes = readFileSync(copy);
  for (const readonly of [true, false]) {
    const read = () => withDatabaseFile(copy, { readonly }, content);
    if (outcome === "before" || (outcome === "after" && loss in TOTAL_LOSSES))
      expect(read()).toBe(expected);
    else expect(read).toThrow("malformed");
  }
  expect(readFileSync(copy).equals(bytes)).toBe(outcome !== "before");
  const found = withDatabaseFile(copy, {}, (file) => (checkWal(file) ? content(file) : "refused"));
  expect(found).toBe(expected);
});

test("a file is intact after the WAL that followed a discarded one has been closed", () => {
  const writer = create().exec("PRAGMA wal_checkpoint(RESTART); DELETE FROM t WHERE id = 1");
  commitAndCheckpoint(writer.exec("DELETE FROM t WHERE id > 50"), "a complete");
  const copy = crashed();
  truncateSync(`${copy}-wal`, 8 * PAGE);
  const expected = withDatabaseFile(copy, {}, (file) => {
    expect(checkWal(file)).toBe(true);
    return content(file.exec("DELETE FROM t WHERE id = 2"));
  });
  expect(contentOf(copy)).toBe(expected);
});

/** Checkpoints files in a process that knows nothing of the checksums. */
function checkpointInPlainSqlite(files: string[], mode = "TRUNCATE"): void {
  const program = `for (const file of process.argv.slice(1))
    require("better-sqlite3")(file).exec("PRAGMA wal_checkpoint(${mode})").close()`;
  execFileSync(process.execPath, ["-e", program, ...files]);
}

/** Changes a row's pages, but not the first page. */
const overwrite = (id: number) => `UPDATE t SET body = randomblob(length(body)) WHERE id = ${id}`;

test.each(
  ["no", "a partial", "a complete"].flatMap((checkpoint) =>
    [0, 1, 3, null].map((first) => [checkpoint, first] as const),
  ),
)(
  "another program's checkpoint after %s one and a crash never mixes commits (first page in commit %s)",
  (checkpoint, first) => {
    const writer = create().exec("PRAGMA wal_checkpoint(TRUNCATE)");
    const commits = [content(writer)];
    for (const [at, id] of [1, 30, 1, 100, 50].entries()) {
      if (at === 4 && checkpoint === "a partial")
        open.push(openConnection(path).exec("BEGIN; PRAGMA schema_version"));
      writer.exec(`BEGIN; ${overwrite(id)}; ${at === first ? "PRAGMA user_version = 1" : ""}; END`);
      commits.push(content(writer));
    }
    if (checkpoint !== "no") writer.pragma("wal_checkpoint(PASSIVE)");
    const frames = (readFileSync(`${path}-wal`).length - 32) / (PAGE + 24);
    const damaged = Array.from({ length: frames }, (_, frame) => {
      const copy = crashed(`frame-${frame}`);
      flipByte(`${copy}-wal`, 32 + frame * (PAGE + 24) + 100);
      return copy;
    });
    const intact = crashed();
    checkpointInPlainSqlite([intact, ...damaged]);
    const commitIn = (copy: string) => {
      const read = outcomeOf(copy);
      const isKept = withDatabaseFile(copy, {}, checkWal);
      expect([outcomeOf(copy), isKept]).toEqual([read, read !== "SQLITE_CORRUPT"]);
      return isKept ? commits.indexOf(read) : "refused";
    };
    expect(commitIn(intact)).toBe(5);
    const found = damaged.map(commitIn);
    expect(found).not.toContain(-1);
    expect(found.includes("refused")).toBe(checkpoint !== "no");
    // That frame was not copied, as after a power cut.
    if (checkpoint === "a partial") expect(found.at(-1)).toBe(4);
  },
);

test("no sequence of checkpoints by the writer and by other programs looks like damage", () => {
  const random = randomOf(seed);
  const below = (count: number) => Math.floor(random() * count);
  const writer = create("PRAGMA cache_size = 2");
  for (let step = 0; step < 60; step += 1) {
    const write = () =>
      writer.exec(
        `BEGIN; ${below(3) === 0 ? `PRAGMA user_version = ${step}` : ""}; ${overwrite(1 + 7 * below(17))}; END`,
      );
    write();
    const reader = openConnection(path).exec("BEGIN; PRAGMA schema_version");
    if (below(2) === 0) write();
    else reader.exec("END");
    const who = below(3);
    if (who === 0) writer.pragma("wal_checkpoint(PASSIVE)");
    if (who === 1) checkpointInPlainSqlite([path], "PASSIVE");
    reader.close();
    expect(contentOf(path)).toBe(content(writer));
  }
});

test.each(["after a crash", "beside the writer"])(
  "another program may complete a partial checkpoint %s, and copy the next WAL",
  (when) => {
    const writer = create().exec(`PRAGMA wal_checkpoint(TRUNCATE); ${overwrite(1)}`);
    const reader = openConnection(path).exec("BEGIN; PRAGMA schema_version");
    writer.exec(`${overwrite(30)}; PRAGMA wal_checkpoint(PASSIVE)`);
    reader.close();
    const file = when === "after a crash" ? crashed() : path;
    checkpointInPlainSqlite([file]);
    expect(contentOf(file)).toBe(content(writer));
    const next = file === path ? writer : openConnection(file);
    open.push(next.exec(overwrite(30)));
    checkpointInPlainSqlite([file]);
    expect(contentOf(file)).toBe(content(next));
    expect(withDatabaseFile(file, {}, checkWal)).toBe(true);
  },
);

test("a WAL that is refused is kept, even if SQLite finds no commit in it", () => {
  const writer = create().exec("PRAGMA wal_checkpoint(TRUNCATE); DELETE FROM t WHERE id < 60");
  open.push(openConnection(path).exec("BEGIN; PRAGMA schema_version"));
  writer.exec("DELETE FROM t; PRAGMA wal_checkpoint(PASSIVE)");
  const copy = crashed();
  flipByte(`${copy}-wal`, 100);
  const wal = readFileSync(`${copy}-wal`);
  expect([1, 2].map(() => withDatabaseFile(copy, {}, checkWal))).toEqual([false, false]);
  expect(readFileSync(`${copy}-wal`).equals(wal)).toBe(true);
});

test("copies have checksums, and the same bytes whichever frames their pages were in", async () => {
  const writer = create();
  const copies = [join(dir, "b.db"), join(dir, "c.db")] as const;
  await writer.backup(copies[0]);
  const reader = openConnection(path, { readonly: true });
  await reader.backup(copies[1]).finally(() => reader.close());
  expect(readFileSync(copies[0]).equals(readFileSync(copies[1]))).toBe(true);
  expect([isMarked(copies[0]), contentOf(copies[0])]).toEqual([true, content(writer)]);
});

test("the checksum is XXH64 of the page without its trailer, seeded with its number", () => {
  createWithChecksums(path).exec("CREATE TABLE t (a); INSERT INTO t VALUES ('balsa')").close();
  expect(
    readFileSync(path)
      .subarray(2 * PAGE - 24)
      .toString("hex"),
  ).toBe("0200000000000000220e195acf09b39e0000000000000000");
});

test("plain SQLite reads a file with checksums, and its own files get none", () => {
  create();
  open.pop()?.close();
  expect(inPlainSqlite("")).toBe("ok");
  const own = join(dir, "own.db");
  openConnection(own).exec(FILL).close();
  expect([isMarked(own), readFileSync(own)[20]]).toEqual([false, 0]);
});

test("a file gains checksums and keeps its rowids, and other programs may write once it has lost them", () => {
  openConnection(path).exec(FILL.replace("id INTEGER PRIMARY KEY", "id")).close();
  const expected = contentOf(path);
  addChecksums(path);
  expect([isMarked(path), contentOf(path)]).toEqual([true, expected]);
  removeChecksums(path);
  inPlainSqlite("UPDATE t SET id = 0");
  expect([isMarked(path), contentOf(path)]).toEqual([false, expected]);
});

test("a write by another program is damage, unless the checksums are ignored", () => {
  const expected = content(create());
  open.pop()?.close();
  inPlainSqlite("CREATE TABLE added (a); UPDATE t SET name = name");
  expect(outcomeOf(path)).toBe("SQLITE_CORRUPT");
  ignoreChecksums(path);
  expect([isMarked(path), contentOf(path)]).toEqual([false, expected]);
});

test("suspended checksums are resumed, unless another program has written to the file", () => {
  const expected = content(create());
  open.pop()?.close();
  suspendChecksums(path);
  expect(isMarked(path)).toBe(false);
  resumeChecksums(path);
  expect([isMarked(path), contentOf(path)]).toEqual([true, expected]);
  suspendChecksums(path);
  inPlainSqlite("PRAGMA journal_mode = DELETE; UPDATE t SET id = -id; UPDATE t SET id = -id");
  resumeChecksums(path);
  expect([isMarked(path), contentOf(path)]).toEqual([false, expected]);
});
