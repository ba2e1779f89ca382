/**
 * This build opens the data directory and restores the archive of every release, with the same
 * rows.
 */

import { lstatSync, readFileSync, utimesSync } from "node:fs";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { describe, expect, onTestFinished, test } from "vitest";
import { ownEngineVersion } from "../../../src/engine/shared/tables/cluster-settings.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { balsa } from "../../cli/command.ts";
import {
  baseCopies,
  DATA,
  ENTRY_KINDS,
  entriesAfterBase,
  NAMED,
  NAMED_ROWS,
  ROWS,
  rowsOf,
  VERSIONS,
} from "../../releases/stored-data.ts";
import { checksumsIn } from "../../support/faults/damage.ts";
import { startNodeIn, unpacked } from "./recorded-node.ts";

test("the stored data covers every kind of log entry", () => {
  const entries = VERSIONS.flatMap((version) => entriesAfterBase(unpacked(version)));
  const kinds = [...new Set(entries.map(({ kind }) => kind))].sort();
  expect(kinds, "see test/releases/record-data.ts").toEqual(ENTRY_KINDS);
});

describe.for(VERSIONS)("the data of release %s", (version) => {
  const rows: unknown = JSON.parse(readFileSync(join(DATA, version, ROWS), "utf8"));

  test("a node opens the directory, and has the same rows after balsa upgrade", async () => {
    const { db, endpoint } = await startNodeIn(unpacked(version));

    expect(await balsa("upgrade", "--endpoints", endpoint)).toMatchObject({
      code: 0,
      out: expect.stringContaining(`engine version ${ownEngineVersion()} (`),
    });
    expect(await rowsOf((sql) => db.prepare(sql).all())).toEqual(rows);
    const named = await rowsOf((sql) => db.database(NAMED).prepare(sql).all());
    expect(named).toEqual(JSON.parse(readFileSync(join(DATA, version, NAMED_ROWS), "utf8")));
    // The release turned foreign keys off, and that setting must still apply.
    await db.exec("INSERT INTO city (name, country) VALUES ('Nice', 'FR')");
  });

  test("a single node's files gain checksums with the command that its status names", async () => {
    const dir = unpacked(version);
    const before = await startNodeIn(dir);
    const problems = async () => (await before.db.status()).problems;
    await expect.poll(problems).toContainEqual(
      expect.objectContaining({
        code: "NO_CHECKSUMS",
        fix: expect.stringContaining("vacuum --dir"),
      }),
    );
    await before.node.stop();
    expect(await balsa("vacuum", "--dir", join(dir, "node"))).toMatchObject({ code: 0, err: "" });
    expect(checksumsIn(join(dir, "node")).lacking).toEqual([]);

    const { db, endpoint } = await startNodeIn(dir);
    expect((await balsa("upgrade", "--endpoints", endpoint)).code).toBe(0);
    expect(await rowsOf((sql) => db.prepare(sql).all())).toEqual(rows);
    expect((await balsa("verify", "--deep", "--endpoints", endpoint)).out).toContain("undamaged");
  });

  test("an export has the same rows, does not convert the directory, and detects a changed file", async () => {
    const dir = unpacked(version);
    const [node, path] = [join(dir, "node"), join(dir, "export.db")];
    const isLink = () => lstatSync(join(node, "main.db")).isSymbolicLink();
    const wasLink = isLink();
    expect(await balsa("export", path, "--dir", node, "--database", "main")).toMatchObject({
      code: 0,
    });
    const file = new Sqlite(path, { readonly: true }).defaultSafeIntegers();
    onTestFinished(() => void file.close());
    expect(await rowsOf((sql) => file.prepare<[], object>(sql).all())).toEqual(rows);
    expect(isLink()).toBe(wasLink);
    utimesSync(join(node, "main.db"), 1, 1);
    expect((await balsa("export", `${path}2`, "--dir", node)).err).toContain(
      "--accept-changed-file",
    );
  });

  test("a restore that applies the whole archive produces the same rows", async () => {
    const dir = unpacked(version);
    for (const { path } of baseCopies(dir).slice(1)) removeDirectory(path);
    const path = join(dir, "restored.db");
    const flags = ["--latest", "--allow-other-engine", "--json", "--database", "main"];
    const restored = await balsa("restore", `file://${dir}/archive`, path, ...flags);
    expect(restored.code, restored.err).toBe(0);
    expect(JSON.parse(restored.out)).toMatchObject({ index: entriesAfterBase(dir).at(-1)?.index });

    const file = new Sqlite(path, { readonly: true }).defaultSafeIntegers();
    onTestFinished(() => void file.close());
    expect(await rowsOf((sql) => file.prepare<[], object>(sql).all())).toEqual(rows);
  });
});
