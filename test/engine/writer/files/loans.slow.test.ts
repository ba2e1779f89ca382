/**
 * Stops the writer, its side writer or the machine after each step of a loan
 * (docs/decisions/databases.md#long-writes). The control applies the same log without any loan.
 */

import { beforeEach, expect, onTestFinished, test } from "vitest";
import {
  markedFiles,
  markLent,
  unmarkLent,
} from "../../../../src/engine/shared/data-dir/loan-marker.ts";
import { catalogPath, databasesDirectory } from "../../../../src/engine/shared/tables/catalog.ts";
import { SideWriter } from "../../../../src/engine/writer/state-machine/side-writer.ts";
import type { StateMachine } from "../../../../src/engine/writer/state-machine/state-machine.ts";
import { copyName } from "../../../../src/model/moves.ts";
import type { ExecuteJob, ExecuteOutcome, LoanTerms } from "../../../../src/ports/engine.ts";
import type { Entry, EntryId, LogIndex } from "../../../../src/raft/entry.ts";
import { encodeCatalogChange } from "../../../../src/wire/catalog-codec.ts";
import { readCommitTime } from "../../../../src/wire/log-codec.ts";
import { encodeScript } from "../../../../src/wire/statement-codec.ts";
import { NamedFiles, watchSyncs } from "../../../sim/named-files.ts";
import { writeSeed } from "../../../support/runner/random.ts";
import { freshPath, openCore } from "../../support/engine-harness.ts";
import {
  catchUp,
  change,
  contentsOf,
  filesOf,
  leaderWith,
  on,
  readersOf,
  recover,
  saved,
} from "../../support/named-harness.ts";

const LONG_MS = 1_000;
const LONG_WATCH = { start() {}, finish: () => false, elapsedMs: () => LONG_MS };
/** A second run of this write would change the result. */
const WRITE = "INSERT INTO t SELECT count(*) + 1 FROM t";

beforeEach(() => watchSyncs());

type Steps = Readonly<Record<string, (node: TestNode) => void>>;

function as<K extends ExecuteOutcome["kind"]>(kind: K, outcome: ExecuteOutcome) {
  expect(outcome.kind).toBe(kind);
  return outcome as Extract<ExecuteOutcome, { kind: K }>;
}

/** The files, processes and log of a node, whose database `lent` gets the long write. */
class TestNode {
  readonly path = freshPath();
  readonly log: Entry[];
  readonly lent: string;
  writer: StateMachine;
  side: SideWriter | null = null;
  terms: LoanTerms | null = null;
  /** The entry that the side writer has executed. */
  payload: Uint8Array = new Uint8Array(0);
  /** The log has been compacted up to this index. */
  base: LogIndex = 0;
  readonly #files: NamedFiles;
  #revertCatalog = (): void => {};
  #timeMs: number;

  constructor(lent: string) {
    onTestFinished(() => this.killSide());
    const { log, timeMs } = leaderWith("main", "a", "other");
    [this.log, this.lent, this.#timeMs] = [log, lent, timeMs];
    this.#files = new NamedFiles(databasesDirectory(this.path));
    this.writer = openCore({ path: this.path, lends: true });
    catchUp(this.writer, log);
    this.checkpoint();
  }

  get last(): EntryId {
    return { index: this.log.length, term: 1 };
  }

  job(database: string): ExecuteJob {
    this.#timeMs += 2 * LONG_MS;
    const action = { kind: "batch", batch: encodeScript(WRITE) } as const;
    const unnumbered = { session: 0, sequence: 0, acknowledgedThrough: 0, user: "" };
    const own = { id: this.log.length, timeMs: this.#timeMs, seed: writeSeed(this.log.length) };
    return { ...unnumbered, ...own, action, writeOptions: { database } };
  }

  append(outcome: ExecuteOutcome): void {
    const { payload } = as("proposal", outcome);
    this.log.push({ index: this.log.length + 1, term: 1, kind: "command", payload });
  }

  write(database: string): void {
    this.append(this.writer.execute(this.job(database)));
    this.writer.commit(this.last);
  }

  checkpoint(): void {
    expect(this.writer.checkpoint()).toEqual({ complete: true });
    this.base = this.writer.state.floor ?? 0;
    this.#revertCatalog = saved(catalogPath(this.path));
  }

  startSide(): SideWriter {
    const [file] = this.writer.loans.behind;
    this.terms ??= { id: file?.id ?? 0, name: this.lent, atLeast: 0 };
    this.side ??= new SideWriter({ path: this.path, watch: LONG_WATCH }, this.terms);
    return this.side;
  }

  /** Sends a side writer the entries that the file lacks, as far as the log has them. */
  applyAside(count = Number.POSITIVE_INFINITY): void {
    for (const { after, last } of this.writer.loans.behind) {
      expect(after).toBeGreaterThanOrEqual(this.base);
      this.startSide().apply(this.log.slice(after, Math.min(last.index, after + count)));
    }
  }

  closeSide(): void {
    this.side?.shutDown();
    this.killSide();
  }

  killSide(): void {
    this.side?.close();
    this.side = null;
  }

  reclaim(): void {
    if (this.terms !== null) this.writer.reclaim(this.terms.id);
    this.terms = null;
  }

  cutPower(lost: { files?: true; catalog?: true; markers?: true }): void {
    this.killSide();
    this.writer.close();
    this.#files.crashed({ chance: () => lost.files === true });
    if (lost.catalog) this.#revertCatalog();
    if (lost.markers)
      for (const file of markedFiles(databasesDirectory(this.path))) unmarkLent(file);
    this.restart();
  }

  restart(): void {
    this.writer.close();
    this.killSide();
    this.terms = null;
    this.writer = openCore({ path: this.path, lends: true });
    this.writer.quarantine([], this.log.length);
    recover(this.writer, this.log, this.base);
    expect(this.writer.state.appliedIndex).toBeGreaterThanOrEqual(this.base);
    catchUp(this.writer, this.log);
  }

  /** Ends the loan as a node does, writes once more, and compares the files with the control. */
  finish(): void {
    this.applyAside();
    this.closeSide();
    this.reclaim();
    catchUp(this.writer, this.log);
    this.applyAside();
    this.closeSide();
    this.reclaim();
    expect(this.writer.state.hasLoans).toBeUndefined();
    expect(markedFiles(databasesDirectory(this.path))).toEqual([]);
    this.write(this.lent);
    this.writer.detectChange();
    expect(this.writer.health.quarantined).toEqual([]);
    const control = freshPath();
    catchUp(openCore({ path: control }), this.log);
    expect(contentsOf(this.path)).toEqual(contentsOf(control));
  }
}

const RETURN: Steps = {
  "a checkpoint beside the complete file": (node) => node.checkpoint(),
  "the side writer's exit": (node) => node.closeSide(),
  "the return of the file": (node) => node.reclaim(),
  "the next checkpoint": (node) => node.checkpoint(),
};

const LEADER: Steps = {
  "an unsynced write": (node) => node.write(node.lent),
  "the loan": (node) => {
    node.terms = as("lent", node.writer.lend(node.job(node.lent))).terms;
  },
  "the execution": (node) => {
    const outcome = node.startSide().execute(node.job(node.lent), () => LONG_MS);
    node.payload = as("proposal", outcome).payload;
  },
  "a write to another database": (node) => node.write("other"),
  "the adoption": (node) => node.append(node.writer.adopt(node.job(node.lent), node.payload)),
  "the catalog's commit": (node) => node.writer.commit(node.last),
  "a checkpoint beside the incomplete file": (node) => node.checkpoint(),
  "the side writer's commit": (node) => {
    const timeMs = readCommitTime((node.log.at(-1) as Entry).payload);
    node.side?.commit(node.last, undefined, timeMs);
  },
  ...RETURN,
};

/** Runs the steps up to and including `last`. */
function run(node: TestNode, steps: Steps, last?: string): TestNode {
  for (const [name, step] of Object.entries(steps)) {
    step(node);
    if (name === last) break;
  }
  return node;
}

const FOLLOWER: Steps = {
  "the long entry": (node) => {
    const leader = run(new TestNode(node.lent), LEADER);
    const long = leader.log.length;
    for (const name of [node.lent, "other", node.lent]) leader.write(name);
    node.log.push(...leader.log.slice(node.log.length));
    catchUp(node.writer, node.log.slice(0, long));
    expect(node.writer.loans.behind).toMatchObject([{ name: node.lent }]);
  },
  "later entries": (node) => catchUp(node.writer, node.log),
  "a checkpoint beside the incomplete file": (node) => node.checkpoint(),
  "the side writer's first commit": (node) => node.applyAside(2),
  "the side writer's last commit": (node) => node.applyAside(),
  ...RETURN,
};

const STOPS: Steps = {
  "the side writer is killed": (node) => {
    node.killSide();
    // A leader's writer goes on to commit what it has adopted.
    if (node.payload.length > 0) node.writer.commit(node.last);
  },
  "the writer is killed, and the side writer commits more": (node) => {
    if (node.side !== null && node.payload.length === 0) node.applyAside();
    node.restart();
  },
  "both are killed": (node) => node.restart(),
  "a power cut takes the files' commits": (node) => node.cutPower({ files: true }),
  "a power cut takes them and the marker": (node) => node.cutPower({ files: true, markers: true }),
  "a power cut takes the catalog's commits": (node) => node.cutPower({ catalog: true }),
  "a power cut takes everything": (node) =>
    node.cutPower({ files: true, catalog: true, markers: true }),
};

for (const [role, steps] of Object.entries({ leader: LEADER, follower: FOLLOWER }))
  for (const [at, step] of Object.keys(steps).entries())
    test.for(Object.entries(STOPS))(`after ${step}, a ${role} recovers if %s`, ([how, stop]) => {
      const lent = (at + Object.keys(STOPS).indexOf(how)) % 2 === 0 ? "a" : "main";
      const node = run(new TestNode(lent), steps, step);
      stop(node);
      node.finish();
    });

test("the writer takes a file back only when it has all entries", () => {
  const node = run(new TestNode("a"), FOLLOWER, "the side writer's first commit");
  node.closeSide();
  node.reclaim();
  expect(node.writer.loans.behind).toMatchObject([{ name: "a" }]);
  node.finish();
});

test("an adopted entry is not older than the entries before it", () => {
  const { log } = run(new TestNode("a"), LEADER, "the adoption");
  const [other = 0, adopted] = log.slice(-2).map(({ payload }) => readCommitTime(payload));
  expect(adopted).toBeGreaterThanOrEqual(other);
});

test("a read of a lent file reports an index that the file has reached", () => {
  const node = run(new TestNode("a"), FOLLOWER, "the long entry");
  const { readers, read } = readersOf(node.path);
  const long = node.writer.state.appliedIndex;
  expect(read("a")).toEqual([1]);
  expect(readers.appliedIndex).toBeLessThan(long);
  node.applyAside();
  expect(read("a")).toEqual([1, 2]);
  expect(readers.appliedIndex).toBe(long);
});

test("a lent file that has lost synced entries is quarantined, and no side writer completes it", () => {
  const node = new TestNode("a");
  const revert = saved(filesOf(node.path).get("a") as string);
  node.write("a");
  node.checkpoint();
  run(node, LEADER, "the catalog's commit").killSide();
  node.writer.close();
  revert();
  expect(() => node.restart()).toThrow('"a" was quarantined: its file is at log index');
  expect(node.writer.loans.behind).toEqual([]);
});

test("a new writer completes a marked staging file itself, because a later entry copies it", () => {
  const leader = leaderWith("main");
  change(leader, "create", "_upload");
  leader.commit();
  const path = freshPath();
  const first = openCore({ path, lends: true });
  catchUp(first, leader.log);
  first.checkpoint();
  const file = filesOf(path).get("_upload") as string;
  const revert = saved(file);
  leader.script("CREATE TABLE part (position, data)", on("_upload"));
  leader.commit();
  catchUp(first, leader.log);
  first.close();
  revert();
  markLent(file, 0);
  const second = openCore({ path, lends: true });
  recover(second, leader.log);
  expect(second.loans.behind).toEqual([]);
  expect(contentsOf(path)).toEqual(contentsOf(leader.path));
});

test("the copy that a move leaves behind, which may be lent, cannot be loaded as a database", () => {
  const load = encodeCatalogChange({ verb: "create", name: "a", staging: copyName("1") });
  expect(leaderWith("main").execute(load)).toMatchObject({ failure: { code: "INVALID_ARGUMENT" } });
});
