/**
 * Creates a leader with tables for transaction tests, and compares it with followers that apply its
 * log.
 */

import Database from "better-sqlite3";
import { expect } from "vitest";
import {
  readTables,
  type TableContent,
} from "../../../src/engine/shared/content/content-digest.ts";
import { freshPath, openCore, TestLeader } from "./engine-harness.ts";

const SCHEMA = `
  CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT, k UNIQUE, v);
  CREATE TABLE n (r DEFAULT (random()), at DEFAULT CURRENT_TIMESTAMP, c DEFAULT (0));
`;
export const DEFERRED = `
  CREATE TABLE parent (id INTEGER PRIMARY KEY);
  CREATE TABLE child (p REFERENCES parent(id) DEFERRABLE INITIALLY DEFERRED);
`;
export const TEXTS = "CREATE VIRTUAL TABLE f USING fts5(text)";

export function leaderWith(...scripts: string[]): TestLeader {
  const leader = new TestLeader();
  for (const script of [SCHEMA, ...scripts]) leader.exec(script);
  leader.commit();
  return leader;
}

/**
 * Asserts that the leader and its followers have the same content and sessions. The followers apply
 * entries in batches of different sizes, and one restarts after every entry.
 */
export function expectAgreement(leader: TestLeader): void {
  leader.commit();
  const expected = contentOf(leader.path);
  for (const size of [1, 2, 100]) expect(contentOf(leader.follower(() => size))).toEqual(expected);
  expect(contentOf(restartedFollower(leader))).toEqual(expected);
}

function restartedFollower({ log }: TestLeader): string {
  const path = freshPath();
  for (const { index } of log) {
    const core = openCore({ path });
    expect(core.apply(log.slice(core.state.appliedIndex, index)).mismatch).toBeNull();
    core.close();
  }
  return path;
}

/** Returns the content of all tables, including shadow tables and sessions. */
export function contentOf(path: string): readonly TableContent[] {
  const database = new Database(path, { readonly: true });
  try {
    return [...readTables(database, { beneath: true })];
  } finally {
    database.close();
  }
}
