import Database from "better-sqlite3";
import { expect, it } from "vitest";
import { MetaTable, prepareFile } from "../../../../src/engine/shared/tables/meta-table.ts";

it("claiming the file throws immediately if the COMMIT fails", () => {
  const database = new Database(":memory:");
  database.defaultSafeIntegers(true);
  prepareFile(database);
  // As on a full disk, the failure occurs only at COMMIT.
  database.exec(`
    CREATE TABLE parent (id INTEGER PRIMARY KEY);
    CREATE TABLE child (parent REFERENCES parent DEFERRABLE INITIALLY DEFERRED);
    CREATE TRIGGER claimed AFTER UPDATE ON balsa_meta BEGIN INSERT INTO child VALUES (1); END;
  `);
  database.pragma("foreign_keys = ON");
  const meta = new MetaTable(database);
  expect(() => meta.claim(database)).toThrow("FOREIGN KEY constraint failed");
  database.exec("DROP TRIGGER claimed");
  meta.claim(database);
  meta.begin(0);
  expect(database.inTransaction).toBe(true);
  database.close();
});
