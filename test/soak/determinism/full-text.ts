/**
 * Generates statements for FTS5 tables: writes, queries, and commands that merge or rebuild the
 * index.
 */

import { Draft, type Made, made } from "./draft.ts";
import type { RandomChoices } from "./random-choices.ts";
import type { Schema } from "./schemas.ts";

const WORDS = ["lisbon", "raft", "balsa", "wood", "now", "log", "river", "Zürich"];
const COMMANDS = ["('optimize')", "('rebuild')", "('integrity-check')", "('flush')"];
const SETTINGS = [
  "('merge', 4)",
  "('merge', -4)",
  "('automerge', 2)",
  "('crisismerge', 3)",
  "('pgsz', 64)",
  "('rank', 'bm25(10.0, 1.0)')",
  "('secure-delete', 1)",
  "('usermerge', 2)",
];

export class FullTextMaker {
  readonly #random: RandomChoices;
  readonly #schema: Schema;

  constructor(random: RandomChoices, schema: Schema) {
    this.#random = random;
    this.#schema = schema;
  }

  get exists(): boolean {
    return this.#schema.fts.length > 0;
  }

  make(): Made {
    const { fts } = this.#schema;
    return this.#random.weighted<() => Made>([
      [2, () => this.#query()],
      [1, () => this.command()],
      [4, () => this.write()],
      [fts.includes("fx") ? 2 : 0, () => this.#document()],
    ])();
  }

  /** Returns a random FTS5 command. */
  command(): Made {
    const random = this.#random;
    const table = random.pick(this.#schema.fts.filter((name) => name !== "fv"));
    if (random.chance(0.08)) return made("INSERT INTO f(f) VALUES ('delete-all')", "FTS5 command");
    return random.chance(0.55)
      ? made(`INSERT INTO ${table}(${table}) VALUES ${random.pick(COMMANDS)}`, "FTS5 command")
      : made(
          `INSERT INTO ${table}(${table}, rank) VALUES ${random.pick(SETTINGS)}`,
          "FTS5 command",
        );
  }

  write(): Made {
    const random = this.#random;
    const draft = new Draft();
    switch (random.below(4)) {
      case 0:
        return draft.done(`DELETE FROM f WHERE rowid % 5 = ${random.below(5)}`, "FTS5 write");
      case 1:
        draft.args.push(this.#text());
        return draft.done(`UPDATE f SET x = ? WHERE rowid = ${random.below(20)}`, "FTS5 write");
      default:
        draft.args.push(this.#text(), this.#text());
        return draft.done(
          "INSERT INTO f(x, y) VALUES (?, ?), ('raft ' || hex(randomblob(2)), datetime('now'))",
          "FTS5 write",
        );
    }
  }

  #text(): string {
    const random = this.#random;
    return random.list(random.between(1, 6), () => random.pick(WORDS)).join(" ");
  }

  #query(): Made {
    const random = this.#random;
    const draft = new Draft();
    if (this.#schema.fts.includes("fv") && random.chance(0.3)) {
      return draft.done(
        "INSERT INTO sink(a, b, c) SELECT term, doc, cnt FROM fv ORDER BY cnt DESC LIMIT 4",
        "fts5vocab",
      );
    }
    draft.args.push(random.pick(WORDS));
    return draft.done(
      random.pick([
        "INSERT INTO sink(a, b) SELECT rowid, x FROM f WHERE f MATCH ? ORDER BY rank LIMIT 3",
        "INSERT INTO sink(a, b) SELECT rowid, highlight(f, 0, '<', '>') FROM f WHERE f MATCH ? LIMIT 3",
        "INSERT INTO sink(a, b) SELECT rowid, bm25(f) FROM f WHERE f MATCH ? LIMIT 3",
      ]),
      "FTS5 query",
    );
  }

  /** Writes to the content table; triggers update the index. */
  #document(): Made {
    const random = this.#random;
    const draft = new Draft();
    switch (random.below(4)) {
      case 0:
        return draft.done(`DELETE FROM doc WHERE id = ${random.below(15)}`, "DELETE");
      case 1:
        draft.args.push(this.#text());
        return draft.done(`UPDATE doc SET y = ? WHERE id % 4 = ${random.below(4)}`, "UPDATE");
      default:
        draft.args.push(random.below(15), this.#text(), this.#text());
        return draft.done(
          `INSERT OR ${random.pick(["IGNORE", "REPLACE"])} INTO doc(id, x, y) VALUES (?, ?, ?)`,
          "INSERT VALUES",
        );
    }
  }
}
