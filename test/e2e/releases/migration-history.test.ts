/** This build continues the migration history of 0.2.0, which has checksums of whole files. */

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { balsa } from "../../cli/command.ts";
import { MIGRATION_HISTORY } from "../../releases/stored-data.ts";
import { startNodeIn, unpacked } from "./recorded-node.ts";

test("no migration that 0.2.0 has applied runs again or counts as changed, and a new one runs", async () => {
  const dir = unpacked("0.2.0", MIGRATION_HISTORY);
  const { db, endpoint } = await startNodeIn(dir);
  const [plain, drizzle] = [join(dir, "plain"), join(dir, "drizzle")];
  writeFileSync(join(plain, "004_nice.sql"), "INSERT INTO city VALUES ('Nice');");
  for (const args of [
    ["upgrade"],
    ["migrate", "up", "--dir", plain],
    ["migrate", "up", "--database", "garden", "--from", "drizzle", drizzle],
  ]) {
    const { code, err } = await balsa(...args, "--endpoints", endpoint);
    expect(code, err).toBe(0);
  }
  const cities = db.prepare("SELECT name FROM city ORDER BY rowid").pluck();
  expect(await cities.all()).toEqual(["Faro", "Porto", "Vigo", "Nice"]);
  const garden = db.database("garden");
  expect(await garden.prepare("SELECT name FROM plant").pluck().all()).toEqual(["Fennel"]);
  // 0.2.0 recorded the folders of Drizzle 1.0 in Prisma's table.
  const names = garden.prepare("SELECT name FROM __drizzle_migrations").pluck();
  expect(await names.all()).toEqual(["20261201120000_plants"]);
});
