/** Runs the SQL statements for the blob tables on a leader and its followers. */

import Database from "better-sqlite3";
import { beforeEach, describe, expect, test } from "vitest";
import {
  ABANDON,
  BEGIN_CONTENT,
  DISCARD,
  DUE,
  PUBLISH,
  PUT_CHUNK,
  REMOVE_CHUNKS,
  REMOVE_CONTENT,
  TOUCH_CONTENT,
} from "../../../../src/client/blob/blob-statements.ts";
import { BLOB_TABLES } from "../../../../src/client/core/blob-tables.ts";
import { expectAgreement } from "../../support/agreement.ts";
import { openReader, readAll, TestLeader } from "../../support/engine-harness.ts";

let leader: TestLeader;

beforeEach(() => {
  leader = new TestLeader();
  leader.exec(BLOB_TABLES);
});

const begin = () => Number(leader.run(BEGIN_CONTENT).rows[0]?.["id"]);
const touch = (content: number) => leader.run(TOUCH_CONTENT, { content }).changes;
const put = (content: number, part: number, text: string) =>
  leader.run(PUT_CHUNK, { content, part, data: Buffer.from(text) }).changes;
const discard = (content: number) => leader.run(DISCARD, { content }).changes;
const remove = (content: number, chunks = 32) =>
  [
    leader.run(ABANDON, { content }),
    leader.run(REMOVE_CHUNKS, { content, chunks }),
    leader.run(REMOVE_CONTENT, { content }),
  ].map(({ changes }) => changes);
const states = () => leader.all("SELECT id, state FROM db_blob_content ORDER BY id");
const pass = (seconds: number) => {
  leader.timeMs += seconds * 1000;
};

function publish(content: number, name = "a"): number | undefined {
  const terms = { name, type: null, size: 4, sha256: "x", chunkBytes: 2 };
  return leader.run(PUBLISH, { ...terms, content }).rows[0]?.["id"] as number | undefined;
}

function stored(name = "a"): number {
  const content = begin();
  put(content, 0, "ab");
  put(content, 1, "cd");
  publish(content, name);
  return content;
}

describe("blob content", () => {
  test("a blob's content can be published only once, and not after it has been discarded", () => {
    const content = stored();
    expect(publish(content, "b")).toBeUndefined();
    const other = begin();
    put(other, 0, "abcd");
    expect(discard(other)).toBe(1);
    expect(publish(other)).toBeUndefined();
    // Published content cannot be discarded.
    expect(discard(content)).toBe(0);
    expect(leader.all("SELECT name, content FROM db_blob")).toEqual([{ name: "a", content }]);
    expectAgreement(leader);
  });

  test("a restored database does not give an upload's id to another upload", () => {
    const lost = begin();
    leader.script("DELETE FROM db_blob_content; DELETE FROM sqlite_sequence");
    expect(begin()).not.toBe(lost);
  });

  test("content that has lost a chunk in a restore is not published", () => {
    const content = begin();
    put(content, 1, "cd");
    expect(publish(content)).toBeUndefined();
  });

  test("a blob's content accepts each chunk only once, and none after it is published or discarded", () => {
    const content = begin();
    expect([put(content, 0, "abcd"), put(content, 0, "other")]).toEqual([1, 0]);
    publish(content);
    expect([touch(content), put(content, 1, "cd")]).toEqual([0, 0]);
    const discarded = begin();
    discard(discarded);
    expect([touch(discarded), put(discarded, 0, "ab")]).toEqual([0, 0]);
    expect(leader.all("SELECT content, part, hex(data) AS h FROM db_blob_chunk")).toEqual([
      { content, part: 0, h: "61626364" },
    ]);
    expectAgreement(leader);
  });

  test("the content of a replaced or deleted blob is removed incrementally after one minute", () => {
    const [replaced, deleted, kept] = [stored("a"), stored("b"), stored("c")];
    const heir = begin();
    put(heir, 0, "abcd");
    const id = leader.all("SELECT id FROM db_blob WHERE name = 'a'")[0]?.["id"];
    expect(publish(heir)).toBe(id);
    leader.run("DELETE FROM db_blob WHERE name = 'b'");
    pass(59);
    expect(remove(replaced)).toEqual([0, 0, 0]);
    pass(1);
    expect(remove(replaced, 1)).toEqual([0, 1, 0]);
    expect(remove(replaced, 1)).toEqual([0, 1, 1]);
    expect(remove(deleted)).toEqual([0, 2, 1]);
    expect(remove(kept)).toEqual([0, 0, 0]);
    expect(states()).toEqual(
      [kept, heir].sort((a, b) => a - b).map((id) => ({ id, state: "stored" })),
    );
    expectAgreement(leader);
  });

  test("a blob displaced by UPDATE OR REPLACE is removed, but the target of UPDATE OR IGNORE is kept", () => {
    const [displaced] = [stored("a"), stored("b"), stored("c")];
    leader.run("UPDATE OR REPLACE db_blob SET name = 'a' WHERE name = 'b'");
    leader.run("UPDATE OR IGNORE db_blob SET name = 'c' WHERE name = 'a'");
    pass(60);
    expect(leader.all(DUE)).toEqual([{ id: displaced }]);
  });

  test("an unfinished blob is abandoned an hour after its last chunk", () => {
    const content = begin();
    put(content, 0, "ab");
    pass(3_599);
    expect(touch(content)).toBe(1);
    pass(3_599);
    expect(remove(content)).toEqual([0, 0, 0]);
    pass(1);
    expect(remove(content)).toEqual([1, 1, 1]);
    expect(states()).toEqual([]);
    // The id is never reused, so a late reader cannot receive another blob's content.
    expect(begin()).not.toBe(content);
    expectAgreement(leader);
  });

  test("the query for content that is due for removal uses an index", () => {
    stored("kept");
    const content = begin();
    discard(content);
    leader.commit();
    const reader = openReader(leader.path);
    expect(readAll(reader, DUE)).toEqual([{ id: content }]);
    expect(JSON.stringify(readAll(reader, `EXPLAIN QUERY PLAN ${DUE}`))).toContain(
      "db_blob_content_due",
    );
  });
});

test("the view returns a blob of any size as a single value", () => {
  stored();
  stored("large");
  leader.run("UPDATE db_blob SET size = 7000000 WHERE name = 'large'");
  const rows = leader.all("SELECT name, data FROM db_blob_value ORDER BY name");
  expect(rows).toEqual([
    { name: "a", data: Buffer.from("abcd") },
    { name: "large", data: Buffer.from("abcd") },
  ]);
});

test("the view fails in a UTF-16 database, where it would corrupt the bytes", () => {
  const file = new Database(":memory:").exec(`PRAGMA encoding = 'UTF-16'; ${BLOB_TABLES}
    INSERT INTO db_blob_content VALUES (1, 'writing', NULL);
    INSERT INTO db_blob VALUES (1, 'a', NULL, 0, '', 1, 0, 1)`);
  expect(() => file.prepare("SELECT data FROM db_blob_value").get()).toThrow("read db_blob_chunk");
});
