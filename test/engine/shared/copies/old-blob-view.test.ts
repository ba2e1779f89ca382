import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Database from "better-sqlite3";
import { expect, onTestFinished, test } from "vitest";
import { BLOB_TABLES } from "../../../../src/client/core/blob-tables.ts";
import { makePlain } from "../../../../src/engine/shared/copies/export-database.ts";

test("an export replaces the blob view of 0.4.0, which gives NULL for a large blob", () => {
  const dir = mkdtempSync(join(tmpdir(), "balsa-view-"));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  const path = join(dir, "copy.db");
  new Database(path)
    .exec(`CREATE VIEW db_blob_value AS
      SELECT id, name, type, size, CASE WHEN size <= 6291456 THEN x'' END AS data FROM db_blob;
      ${BLOB_TABLES}
      INSERT INTO db_blob_content VALUES (1, 'writing', 0);
      INSERT INTO db_blob_chunk VALUES (1, 0, zeroblob(7000000));
      INSERT INTO db_blob VALUES (1, 'large', NULL, 7000000, '', 7000000, 0, 1)`)
    .close();
  makePlain(path);
  const copy = new Database(path);
  expect(copy.prepare("SELECT length(data) FROM db_blob_value").pluck().all()).toEqual([7_000_000]);
  copy.close();
});
