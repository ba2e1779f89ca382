/**
 * Tests that other programs can open the main.db of a running or stopped node. The sqlite3 shell is
 * used too, if it is installed.
 */

import { execFileSync } from "node:child_process";
import { createRequire } from "node:module";
import { join } from "node:path";
import { afterAll, beforeAll, describe, expect, it } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { RICH_ROWS, RICH_SCHEMA } from "../../support/data/rich-database.ts";

const BINDING = createRequire(import.meta.url).resolve("better-sqlite3");

/** Runs a query in another process. */
function look(file: string, sql: string, mode: "readonly" | "writable"): unknown[] {
  const script = `
    const Database = require(${JSON.stringify(BINDING)});
    const db = new Database(process.argv[1], { readonly: ${mode === "readonly"}, fileMustExist: true });
    console.log(JSON.stringify(db.prepare(process.argv[2]).all()));
    db.close();`;
  const output = execFileSync(process.execPath, ["-e", script, "--", file, sql]);
  return JSON.parse(String(output)) as unknown[];
}

/** Returns the output of the sqlite3 shell, or null if the shell is not installed. */
function shell(file: string, ...commands: string[]): string | null {
  try {
    return String(execFileSync("sqlite3", ["-batch", "-readonly", file, ...commands]));
  } catch (error) {
    if ((error as { code?: string }).code === "ENOENT") return null;
    throw error;
  }
}

describe("main.db", () => {
  let cluster: TestCluster;
  let db: Database;
  let files: string[];

  beforeAll(async () => {
    cluster = await TestCluster.start({ nodes: 2, directConnections: true });
    db = cluster.connect();
    await db.exec(RICH_SCHEMA);
    await db.exec(RICH_ROWS);
    await db.blob.write("picture", Buffer.from("a blob"));
    files = cluster.nodes.map(({ dir }) => join(dir, "main.db"));
  });
  afterAll(() => cluster.stop());

  it("other programs can read committed data from the main.db of a running node", async () => {
    await db.exec("CREATE TABLE shown (n); INSERT INTO shown VALUES (1), (2)");
    await cluster.caughtUp();
    for (const file of files) {
      await cluster.until("the rows in the file", 10_000, async () => {
        const [row] = look(
          file,
          "SELECT count(*) AS n FROM sqlite_schema WHERE name = 'shown'",
          "readonly",
        );
        return (row as { n: number }).n === 1 ? true : null;
      });
      expect(look(file, "SELECT n FROM shown", "readonly")).toEqual([{ n: 1 }, { n: 2 }]);
      const output = shell(file, "SELECT sum(n) FROM shown");
      if (output !== null) expect(output).toBe("3\n");
    }
    await db.exec("INSERT INTO shown VALUES (3)");
    await cluster.caughtUp();
    const serving = (await cluster.status()).nodes.map(
      ({ status }) => status && !status.unavailableReason,
    );
    expect(serving).toEqual([true, true]);
  });

  it("the main.db of a stopped node is a complete SQLite database, including FTS tables, R*Trees and blobs", async () => {
    await cluster.caughtUp();
    await cluster.stopNodes();
    for (const file of files) {
      expect(look(file, "PRAGMA integrity_check", "writable")).toEqual([{ integrity_check: "ok" }]);
      const found = look(
        file,
        "SELECT rowid AS id FROM words WHERE words MATCH 'fox' ORDER BY rowid",
        "writable",
      );
      expect(found).toEqual([{ id: 9 }, { id: 12 }]);
      const boxes = look(file, "SELECT label FROM boxes WHERE right > 5 AND low >= 3", "writable");
      expect(boxes).toEqual([{ label: "wide" }]);
      const sum = look(file, "SELECT sum(n) AS sum FROM shown", "writable");
      expect(sum).toEqual([{ sum: 6 }]);
      const blob = look(file, "SELECT hex(data) AS h FROM db_blob_value", "writable");
      expect(blob).toEqual([{ h: Buffer.from("a blob").toString("hex").toUpperCase() }]);
      const own = look(
        file,
        "SELECT name FROM sqlite_schema WHERE name GLOB 'balsa_*' ORDER BY 1",
        "writable",
      );
      expect(own).toEqual([{ name: "balsa_meta" }, { name: "balsa_session" }]);
      expect(look(file, "PRAGMA user_version", "writable")).toEqual([{ user_version: 77 }]);
      const output = shell(file, "SELECT group_concat(what) FROM counted");
      if (output !== null) expect(output).toBe("a,b,through the view\n");
    }
  });

  it("nodes restart with all their data after other programs have read their files", async () => {
    for (const node of cluster.nodes) node.start();
    await cluster.ready();
    expect(await db.prepare("SELECT sum(n) AS n FROM shown").get()).toEqual({ n: 6 });
    const serving = (await cluster.status()).nodes.map(
      ({ status }) => status && !status.unavailableReason,
    );
    expect(serving).toEqual([true, true]);
  });
});
