/**
 * Generates requests with several related statements: full-text rows, foreign keys that are
 * violated and then repaired, conflicts under recursive triggers, blobs, and tables that are
 * dropped and recreated.
 */

import {
  ABANDON,
  BEGIN_CONTENT,
  DISCARD,
  PUBLISH,
  PUT_CHUNK,
  REMOVE_CHUNKS,
  REMOVE_CONTENT,
} from "../../../src/client/blob/blob-statements.ts";
import { type Made, made } from "./draft.ts";
import type { RandomChoices } from "./random-choices.ts";
import type { Schema } from "./schemas.ts";
import type { StatementMaker } from "./statements.ts";

export class Mixtures {
  readonly #random: RandomChoices;
  readonly #schema: Schema;
  readonly #statements: StatementMaker;
  #names = 0;

  constructor(random: RandomChoices, schema: Schema, statements: StatementMaker) {
    this.#random = random;
    this.#schema = schema;
    this.#statements = statements;
  }

  make(): Made[] {
    const { fts, extras } = this.#schema;
    return this.#random.weighted<() => Made[]>([
      [fts.length > 0 ? 5 : 0, () => this.fullText()],
      [extras.includes("keys") ? 2 : 0, () => this.#keys()],
      [extras.includes("replaced") ? 2 : 0, () => this.#replaced()],
      [extras.includes("blobs") ? 3 : 0, () => this.#blobs()],
      [2, () => this.#renamed()],
      [1, () => this.#freed()],
    ])();
  }

  /**
   * FTS5 flushes its buffer at savepoints and commits, so inserts and rebuilds are interleaved with
   * those.
   */
  fullText(): Made[] {
    const random = this.#random;
    const list = random.list(random.between(2, 6), () =>
      random.weighted<() => Made>([
        [2, () => this.#statements.fullText.make()],
        [2, () => this.#statements.fullText.command()],
        [1, () => this.#statements.fullText.write()],
        [2, () => this.#rows()],
      ])(),
    );
    const covers = ["rows and full text in one request"];
    return [{ ...this.#rows(), covers }, ...list];
  }

  #rows(): Made {
    const random = this.#random;
    const { name, columns } = random.pick(this.#schema.tables);
    const column = random.pick(columns.filter(({ generated }) => !generated)).name;
    return random.chance(0.6)
      ? made(`UPDATE ${name} SET ${column} = ${column} WHERE rowid % 3 = 1`, "UPDATE")
      : made(`DELETE FROM ${name} WHERE ${column} > ${random.between(5, 12)}`, "DELETE");
  }

  #keys(): Made[] {
    const random = this.#random;
    const key = random.below(9);
    const heals = random.chance(0.6);
    const violate = random.pick([
      `INSERT INTO kid VALUES (${key}, random())`,
      `DELETE FROM par WHERE id = ${key}`,
      `UPDATE par SET id = id + 20 WHERE id = ${key}`,
    ]);
    const heal = `INSERT OR IGNORE INTO par VALUES (${key}, date('now'))`;
    return heals
      ? [made(violate, "deferred key violated and healed"), made(heal)]
      : [made(violate), this.#rows()];
  }

  #replaced(): Made[] {
    const random = this.#random;
    const value = `${random.below(7)}, ${random.below(4)}`;
    return [
      made(
        random.pick([
          `INSERT OR REPLACE INTO rep(u, v) VALUES (${value}), (${random.below(7)}, random() % 3)`,
          `REPLACE INTO rep(id, u, v) VALUES (${random.below(9)}, ${value})`,
          `UPDATE OR REPLACE rep SET u = u % ${random.between(2, 5)} WHERE v > 0`,
        ]),
        "REPLACE with triggers",
      ),
    ];
  }

  #blobs(): Made[] {
    const random = this.#random;
    const content = random.between(1, 9);
    const blob = (
      sql: string,
      args: Record<string, string | number | Uint8Array | null>,
    ): Made => ({
      statement: { sql, args },
      covers: ["blobs"],
    });
    const data = new Uint8Array(random.list(random.between(1, 6), () => random.below(256)));
    const terms = { name: random.pick(["a", "b", "c"]), type: null, size: 0, sha256: "x" };
    return random.list(random.between(1, 3), () =>
      random.weighted<Made>([
        [1, made(BEGIN_CONTENT, "blobs")],
        [
          3,
          blob(
            "INSERT OR IGNORE INTO db_blob_content VALUES (:content, 'writing', unixepoch() + 3600)",
            { content },
          ),
        ],
        [4, blob(PUT_CHUNK, { content, part: random.below(3), data })],
        [4, blob(PUBLISH, { ...terms, chunkBytes: 2, content })],
        [1, blob(DISCARD, { content })],
        [1, blob(ABANDON, { content })],
        [1, blob(REMOVE_CHUNKS, { content, chunks: 2 })],
        [1, blob(REMOVE_CONTENT, { content })],
        [1, made(`DELETE FROM db_blob WHERE name = '${terms.name}'`, "blobs")],
      ]),
    );
  }

  /** Renames a table and then renames it back. Its rows, keys, triggers and views must follow. */
  #renamed(): Made[] {
    const random = this.#random;
    const { name, columns } = random.pick(this.#schema.tables);
    const other = `other${++this.#names}`;
    if (random.chance(0.5)) {
      return [
        made(`ALTER TABLE ${name} RENAME TO ${other}`, "ALTER TABLE RENAME"),
        this.#rows(),
        made(`ALTER TABLE ${other} RENAME TO ${name}`),
      ];
    }
    const column = random.pick(columns).name;
    return [
      made(`ALTER TABLE ${name} RENAME COLUMN ${column} TO ${other}`, "ALTER TABLE RENAME COLUMN"),
      made(`ALTER TABLE ${name} RENAME COLUMN ${other} TO ${column}`),
    ];
  }

  #freed(): Made[] {
    const random = this.#random;
    const { name } = random.pick(this.#schema.tables);
    return [
      made(`DELETE FROM ${name} WHERE rowid % 2 = ${random.below(2)}`, "DELETE"),
      made(`PRAGMA incremental_vacuum(${random.below(5)})`, "PRAGMA incremental_vacuum"),
    ];
  }
}
