/** What a continuous backup costs, how late it is, and how fast a moment is restored from it. */

import { execFileSync } from "node:child_process";
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { Archive } from "../../src/archive/archive.ts";
import { writePieces } from "../../src/archive/base-writer.ts";
import { DirectoryStore } from "../../src/archive/directory-store.ts";
import { ownEngine } from "../../src/archive/engine-identity.ts";
import { LogObjectWriter, parseLogObjectName } from "../../src/archive/log-object.ts";
import { describe, packDatabases } from "../../src/engine/shared/copies/copy-databases.ts";
import { checkCopy } from "../../src/engine/supervisor/snapshots/check-pack.ts";
import { StateMachine } from "../../src/engine/writer/state-machine/state-machine.ts";
import type { WriteAction } from "../../src/model/write-action.ts";
import type { OutgoingSnapshot } from "../../src/ports/snapshot.ts";
import type { Entry } from "../../src/raft/entry.ts";
import { encodeBatch } from "../../src/wire/statement-codec.ts";
import { inlineWorker } from "../../test/engine/support/inline-worker.ts";
import { writeSeed } from "../../test/support/runner/random.ts";
import { Bed, INSERT, TEXT } from "./bed.ts";
import { closedLoop, median, rounded } from "./measure.ts";
import { loadAverage } from "./processes.ts";
import type { Settings } from "./settings.ts";

const MAIN = fileURLToPath(new URL("../../dist/cli/main.js", import.meta.url));
const CLUSTER = "0123456789abcdef0123456789abcdef";
const ENTRIES = 1_000_000;
/** Entries of a commit, and of an object: ten seconds at 1,000 writes a second. */
const GROUP = 32;
const OBJECT_ENTRIES = 10_000;
const WAL_BYTES_MAX = 64 * 1024 * 1024;

/** Executes writes as a leader does, and archives their log entries. */
class ArchiveWriter {
  readonly #dir: string;
  readonly #archive: Archive;
  readonly #machine: StateMachine;
  #object = new LogObjectWriter(CLUSTER, 1);
  #index = 0;
  #sequence = 0;

  constructor(dir: string, archive: Archive) {
    this.#dir = dir;
    this.#archive = archive;
    this.#machine = new StateMachine({ path: this.#path });
  }

  get #path(): string {
    return join(this.#dir, "writer.db");
  }

  get index(): number {
    return this.#index;
  }

  async write(action: WriteAction): Promise<void> {
    this.#index += 1;
    const index = this.#index;
    const numbers =
      action.kind === "openSession"
        ? { session: 0, sequence: 0, acknowledgedThrough: 0 }
        : { session: 1, sequence: this.#sequence, acknowledgedThrough: this.#sequence - 1 };
    this.#sequence += 1;
    const seed = { timeMs: 1_000 + index, seed: writeSeed(1) };
    const outcome = this.#machine.execute({ id: index, action, user: "", ...numbers, ...seed });
    if (outcome.kind !== "proposal") throw new Error(JSON.stringify(outcome));
    const entry: Entry = { index, term: 1, kind: "command", payload: outcome.payload };
    this.#object.add([entry]);
    if (index % GROUP === 0) this.#commit();
    if (index % OBJECT_ENTRIES === 0) await this.flush();
  }

  #commit(): void {
    this.#machine.commit({ index: this.#index, term: 1 });
    if (this.#machine.walSize().uncopied > WAL_BYTES_MAX) this.#machine.checkpoint();
  }

  async flush(): Promise<void> {
    this.#commit();
    const range = this.#object.seal();
    await this.#archive.putLog(range, await this.#object.compress());
    this.#object = new LogObjectWriter(CLUSTER, 1);
  }

  /** The archive begins with this copy. */
  async copyDatabase(): Promise<void> {
    this.#commit();
    this.#object = new LogObjectWriter(CLUSTER, 1);
    const path = join(this.#dir, "copy.db");
    const manifest = describe(await packDatabases(this.#path, path), path);
    const bytes = readFileSync(path);
    const copy: OutgoingSnapshot = {
      manifest,
      read: (offset, count, done) => done(null, bytes.subarray(offset, offset + count)),
      release() {},
    };
    const own = {
      cluster: CLUSTER,
      node: 1,
      originIndex: 0,
      entryChecksum: null,
      madeAtMs: Date.now(),
    };
    const facts = {
      ...own,
      ...ownEngine([]),
      missing: null,
    };
    const base = await writePieces(
      copy,
      await checkCopy(inlineWorker(), path),
      facts,
      (folder, name, content) => this.#archive.putPiece(folder, name, content),
    );
    await this.#archive.putManifest(base);
    rmSync(path);
  }

  close(): void {
    this.#machine.close();
  }
}

/**
 * An archive with a database of `mib`, and a million inserts after it.
 * @returns the index of the copy
 */
async function fillArchive(dir: string, mib: number): Promise<number> {
  const writer = new ArchiveWriter(dir, new Archive(new DirectoryStore(dir), CLUSTER));
  const write = (sql: string, args: (number | string)[] = []) =>
    writer.write({ kind: "batch", batch: encodeBatch([{ sql, args }]) });
  try {
    await writer.write({ kind: "openSession" });
    await write("CREATE TABLE bench (id INTEGER PRIMARY KEY, value TEXT)");
    await write("CREATE TABLE filling (content BLOB)");
    for (let at = 0; at < mib; at += 1) {
      await write("INSERT INTO filling VALUES (randomblob(1048000))");
    }
    await writer.copyDatabase();
    const { index } = writer;
    for (let id = 1; id <= ENTRIES; id += 1) await write(INSERT, [id, TEXT]);
    await writer.flush();
    return index;
  } finally {
    writer.close();
  }
}

const CALLERS = 64;
const INTERVALS_MS = [10_000, 1_000];
const WRITE_MS = 20;

/**
 * Writes of two clusters in turns, one with an archive; then the longest time until a write was in
 * the archive.
 */
export async function archive(settings: Settings, print: (figure: object) => void): Promise<void> {
  await inDirectory(async (dir) => {
    const beds = [
      await Bed.make(settings, print),
      await Bed.make(settings, print, 3, ["--archive", `file://${dir}`]),
    ];
    try {
      const figures = beds.map((): { perSecond: number; cpuUs: number }[] => []);
      for (const bed of beds) await measureWrites(bed, settings.warmup);
      for (let window = 0; window < settings.windows; window += 1) {
        for (const [at, bed] of beds.entries()) {
          figures[at]?.push(await measureWrites(bed, settings.window));
        }
      }
      for (const [at, all] of figures.entries()) {
        const perSecond = median(all.map((one) => one.perSecond));
        const cpuUs = median(all.map((one) => one.cpuUs));
        const hasArchive = at === 1;
        print({ metric: "archive", clients: CALLERS, hasArchive, perSecond, cpuUs });
      }
    } finally {
      for (const { cluster } of beds) await cluster.stop();
    }
  });
  for (const intervalMs of INTERVALS_MS) {
    await inDirectory(async (dir) => {
      const args = ["--archive", `file://${dir}`, "--archive-interval-ms", `${intervalMs}`];
      const bed = await Bed.make(settings, print, 3, args);
      const secondsAtRisk = await delayOf(bed, dir, 4 * intervalMs)
        .then((ms) => rounded(ms / 1_000))
        .finally(() => bed.cluster.stop());
      print({ metric: "archive", intervalMs, secondsAtRisk, load: loadAverage() });
    });
  }
}

async function measureWrites(bed: Bed, seconds: number) {
  const insert = bed.db.prepare(INSERT);
  const meter = await bed.meter();
  meter.start();
  const { perSecond } = await closedLoop(CALLERS, seconds, () => insert.run(bed.key(), TEXT));
  const { cpuUs } = meter.stop(perSecond * seconds) as { readonly cpuUs: number };
  return { perSecond, cpuUs };
}

async function inDirectory(run: (dir: string) => Promise<void>): Promise<void> {
  const dir = mkdtempSync(join(tmpdir(), "balsa-bench-"));
  await run(dir).finally(() => rmSync(dir, { recursive: true, force: true }));
}

/**
 * Writes for some time after the first upload.
 * @returns the longest time until a write was archived
 */
async function delayOf(bed: Bed, dir: string, durationMs: number): Promise<number> {
  const insert = bed.db.prepare(INSERT);
  const { index: first } = await insert.run(bed.key(), TEXT);
  await bed.db.archived(first, { deadlineMs: 60_000 });
  const waiting: { readonly index: number; readonly atMs: number }[] = [];
  const endMs = performance.now() + durationMs;
  let worstMs = 0;
  while (performance.now() < endMs) {
    const { index } = await insert.run(bed.key(), TEXT);
    waiting.push({ index, atMs: performance.now() });
    const archived = lastArchived(dir);
    for (let [next] = waiting; next !== undefined && next.index <= archived; [next] = waiting) {
      worstMs = Math.max(worstMs, performance.now() - next.atMs);
      waiting.shift();
    }
    await pause(WRITE_MS);
  }
  return worstMs;
}

function lastArchived(dir: string): number {
  const [cluster = ""] = readdirSync(dir);
  const folder = join(dir, cluster, "log");
  const names = existsSync(folder)
    ? readdirSync(folder, { recursive: true, encoding: "utf8" })
    : [];
  return Math.max(0, ...names.map((name) => parseLogObjectName(basename(name))?.last ?? 0));
}

/** Restores a database of `--mib`, and a million log entries after it, with the built command. */
export async function restore(settings: Settings, print: (figure: object) => void): Promise<void> {
  await inDirectory(async (dir) => {
    const base = await fillArchive(dir, settings.mib);
    const seconds = (moment: readonly string[]): number => {
      const beganAt = performance.now();
      const argv = [MAIN, "restore", `file://${dir}`, join(dir, "out.db"), "--force", ...moment];
      execFileSync(process.execPath, argv, { stdio: "ignore" });
      return (performance.now() - beganAt) / 1_000;
    };
    for (let window = 0; window < settings.windows; window += 1) {
      const copyOnly = seconds(["--index", `${base}`]);
      const all = seconds(["--latest"]);
      const entriesPerSecond = Math.round(ENTRIES / (all - copyOnly));
      const figure = { mib: settings.mib, entries: ENTRIES, seconds: rounded(all) };
      print({ metric: "restore", ...figure, entriesPerSecond, load: loadAverage() });
    }
  });
}
