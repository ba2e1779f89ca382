/**
 * The images that have been published, which tells the archiver the objects that a restore needs.
 * The first one creates this table in catalog.db.
 */

import type { Database } from "better-sqlite3";
import type { Image } from "../../../wire/generated/messages.ts";
import type { PublishedImage } from "../../../wire/image-codec.ts";

const IMAGE_SCHEMA = `CREATE TABLE IF NOT EXISTS main.balsa_image(
  time_ms INTEGER NOT NULL,
  name TEXT NOT NULL,
  versions TEXT NOT NULL,
  PRIMARY KEY (time_ms, name)
) WITHOUT ROWID`;

/** Reads and writes the table in its connection's transaction. */
export class ImageTable {
  readonly #database: Database;

  constructor(database: Database) {
    this.#database = database;
  }

  get #exists(): boolean {
    const select = "SELECT 1 FROM main.sqlite_schema WHERE name = 'balsa_image'";
    return this.#database.prepare(select).get() !== undefined;
  }

  count(): number {
    if (!this.#exists) return 0;
    return Number(this.#database.prepare("SELECT count(*) FROM main.balsa_image").pluck().get());
  }

  add({ name, versions }: Image, timeMs: number): void {
    this.#database.exec(IMAGE_SCHEMA);
    this.#database
      .prepare("INSERT INTO main.balsa_image VALUES (?, ?, ?)")
      .run(timeMs, name, versions);
  }

  /** Returns the images that were published at or after a log time. */
  since(timeMs: number): PublishedImage[] {
    if (!this.#exists) return [];
    const select =
      "SELECT name, time_ms AS timeMs, versions FROM main.balsa_image WHERE time_ms >= ?";
    return this.#database.prepare<[number], PublishedImage>(select).safeIntegers(false).all(timeMs);
  }

  clear(): void {
    this.#database.exec("DROP TABLE IF EXISTS main.balsa_image");
  }
}
