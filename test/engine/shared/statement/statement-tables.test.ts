import { describe, expect, test, vi } from "vitest";
import type { ReadExecutor } from "../../../../src/engine/reader/read-executor.ts";
import { SingleWriteFastPath } from "../../../../src/engine/writer/execution/single-write-fast-path.ts";
import { decodeChunkTables } from "../../../../src/wire/result-codec.ts";
import { encodeStatement } from "../../../../src/wire/statement-codec.ts";
import { RandomSchema } from "../../../support/data/random-schema.ts";
import { cases, seed } from "../../../support/runner/cases.ts";
import { randomOf } from "../../../support/runner/random.ts";
import { freshPath, leaderWithSchema, openCore, openReader } from "../../support/engine-harness.ts";

function watched(reader: ReadExecutor, sql: string) {
  reader.hold();
  const { bytes } = reader.start(encodeStatement({ sql, args: [] }, undefined, "watched"));
  reader.release();
  return { bytes: Buffer.from(bytes), tables: decodeChunkTables(bytes) };
}

const SCHEMA = `
  CREATE TABLE parent (id INTEGER PRIMARY KEY);
  CREATE TABLE child (id REFERENCES parent ON DELETE CASCADE);
  CREATE INDEX child_id ON child (id);
  CREATE TABLE audit (id);
  CREATE TRIGGER audited AFTER DELETE ON child BEGIN INSERT INTO audit VALUES (old.id); END;
  CREATE VIEW family AS SELECT * FROM parent JOIN child USING (id)`;

describe("the tables of a statement", () => {
  test.each([
    ["SELECT id FROM child WHERE id = 1", ["child"]],
    ["SELECT * FROM family", ["child", "parent"]],
    ["SELECT * FROM parent, json_each('[1]')", []],
    ["SELECT * FROM parent, sqlite_schema", []],
  ])("%s reads %j, where an empty list means any table", (sql, tables) => {
    expect(watched(openReader(leaderWithSchema(SCHEMA).path), sql).tables).toEqual(tables);
  });

  test("a write with a very long program counts as changing any table", () => {
    const body = "INSERT INTO audit VALUES (1);".repeat(3_000);
    const leader = leaderWithSchema(
      `${SCHEMA}; CREATE TRIGGER long AFTER INSERT ON parent WHEN 0 BEGIN ${body} END`,
    );
    leader.core.takeWrittenTables();
    leader.run("INSERT INTO parent VALUES (1)");
    leader.commit();
    expect(leader.core.takeWrittenTables()).toBeNull();
  });

  test.each([
    ["INSERT INTO audit SELECT id FROM parent", ["audit"]],
    ["DELETE FROM parent", ["audit", "child", "parent"]],
    ["PRAGMA user_version = 1", null],
    ["DROP VIEW family", null],
  ])("%s writes %j, where null means any table", (sql, tables) => {
    const leader = leaderWithSchema(SCHEMA);
    leader.core.takeWrittenTables();
    leader.run(sql);
    leader.commit();
    expect(leader.core.takeWrittenTables()).toEqual(tables);
  });

  test("a repeated write is reported when it takes the fast path", () => {
    const fast = vi.spyOn(SingleWriteFastPath.prototype, "run");
    const leader = leaderWithSchema("CREATE TABLE audit (id INTEGER PRIMARY KEY)");
    leader.core.takeWrittenTables();
    for (let id = 0; id < 5; id++) {
      leader.run("INSERT INTO audit VALUES (?)", [id]);
      leader.commit();
      expect(leader.core.takeWrittenTables()).toEqual(["audit"]);
    }
    expect(fast).toHaveBeenCalled();
  });

  test("a cascade is reported even if foreign keys are turned off before the report", () => {
    const leader = leaderWithSchema(SCHEMA);
    leader.core.takeWrittenTables();
    leader.run("DELETE FROM parent");
    leader.set("foreign_keys", "off");
    leader.commit();
    expect(leader.core.takeWrittenTables()).toBeNull();
  });

  test("under random schemas, the leader and a follower report a table of every query whose result changes", () => {
    for (let round = 0; round < cases(20); round++) {
      const schema = new RandomSchema(randomOf(seed * 1000 + round));
      const leader = leaderWithSchema(schema.create());
      const follower = openCore({ path: freshPath() });
      const reader = openReader(leader.path);
      let before = schema.queries.map((sql) => watched(reader, sql));
      for (let step = 1; step <= 100; step++) {
        if (step % 40 === 0) leader.exec(schema.change());
        else leader.batch([schema.write()]);
        leader.commit();
        follower.apply(leader.log.slice(follower.state.appliedIndex));
        const reports = [leader.core.takeWrittenTables(), follower.takeWrittenTables()];
        const after = schema.queries.map((sql) => watched(reader, sql));
        const missed = before.filter(({ bytes, tables }, at) => {
          if (tables.length === 0 || after[at]?.bytes.equals(bytes)) return false;
          return reports.some(
            (written) => written?.some((name) => tables.includes(name)) === false,
          );
        });
        expect(missed.map(({ tables }) => tables)).toEqual([]);
        before = after;
      }
    }
  });
});
