/** Tests that a migration never deletes child rows, or gives them to other parents, by accident. */

import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { migrate, tryMigrations } from "../../../src/toolkit/migrate/index.ts";

let cluster: TestCluster;
let client: Database;
let db: Database;
let folder = "";
let databases = 0;

beforeAll(async () => {
  cluster = await TestCluster.start({ directConnections: true });
  await cluster.ready();
  client = cluster.connect();
});
afterAll(() => cluster?.stop());
beforeEach(async () => {
  folder = mkdtempSync(join(tmpdir(), "balsa-migration-keys-"));
  databases += 1;
  await client.databases.create(`test-${databases}`);
  db = client.database(`test-${databases}`);
  return () => rmSync(folder, { recursive: true });
});

const write = (name: string, sql: string) => writeFileSync(join(folder, name), sql);
const pets = async () => (await db.prepare("SELECT * FROM pet").all()).length;

const [KEYS_OFF, KEYS_ON] = ["PRAGMA foreign_keys = OFF", "PRAGMA foreign_keys = ON"];
const OWNERS = `CREATE TABLE owner (id INTEGER PRIMARY KEY, name); INSERT INTO owner VALUES (1, 'ada');
  CREATE TABLE pet (owner REFERENCES owner ON DELETE CASCADE); INSERT INTO pet VALUES (1)`;
const NEW_OWNER = "INSERT INTO owner (name) VALUES ('zoe')";
const RESEED = `DROP TABLE owner; CREATE TABLE owner (id INTEGER PRIMARY KEY, name); ${NEW_OWNER}`;
const REBUILD = `CREATE TABLE n (id INTEGER PRIMARY KEY, name); INSERT INTO n SELECT id, upper(name) FROM owner;
  DROP TABLE owner; ALTER TABLE n RENAME TO owner`;
const LEFT_OFF = `${KEYS_OFF}; CREATE TABLE kept AS SELECT * FROM owner`;

test.for([
  ["3.up.sql", "SELECT 1", "sqlx"],
  ["3.sql", LEFT_OFF, "2 turns foreign keys off"],
] as const)("%s after %j must say whether its DELETE cascades", async ([name, earlier, why]) => {
  const refill = `DELETE FROM owner; ${NEW_OWNER}`;
  write("1.sql", OWNERS);
  write("2.sql", earlier);
  await migrate(db, folder);
  write(name, refill);
  for (const run of [tryMigrations, migrate])
    await expect(run(db, folder)).rejects.toThrow(
      new RegExp(`${name}:1: other rows refer.*${why}`),
    );
  write(name, `${KEYS_OFF}; ${refill}; ${KEYS_ON}`);
  await migrate(db, folder);
  expect(await pets()).toBe(1);
  write(name.replace("3", "4"), `${KEYS_ON}; ${refill}`);
  await migrate(db, folder);
  expect(await pets()).toBe(0);
});

test("a file that may expect foreign keys on or off runs if that makes no difference", async () => {
  write("1.up.sql", `${OWNERS}; DELETE FROM owner; DELETE FROM pet; ${NEW_OWNER}`);
  write("2.up.sql", `INSERT INTO pet VALUES (1); ${REBUILD}`);
  for (const run of [tryMigrations, migrate]) expect(await run(db, folder)).toHaveLength(2);
  expect(await pets()).toBe(1);
});

test.for(["2.sql", "2.up.sql"])(
  "%s may give child rows to a new parent only if it turns foreign keys off",
  async (name) => {
    write("1.sql", OWNERS);
    await migrate(db, folder);
    write(name, RESEED);
    for (const run of [tryMigrations, migrate])
      await expect(run(db, folder)).rejects.toThrow("would attach rows of pet");
    write(name, `${KEYS_OFF}; ${RESEED}`);
    for (const run of [tryMigrations, migrate]) await run(db, folder);
    expect(await pets()).toBe(1);
  },
);
