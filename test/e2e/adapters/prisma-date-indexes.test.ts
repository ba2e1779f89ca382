/** Tests that Prisma's dates stay fast and exact in a large index. */

import Sqlite from "better-sqlite3";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import type { Value } from "../../../src/model/value.ts";
import { executeWithDates } from "../../../src/toolkit/adapters/prisma/dates.ts";
import { COUPON, cluster, db, VISIT } from "./orm-cluster.ts";
import { at, iso, newScans, numbers, sent } from "./prisma-date-samples.ts";
import { prismaClient } from "./tools.ts";

describe("Prisma's dates", () => {
  const second = (count: number) => new Date(+at(0) + count * 1000);
  /** The visit N is N seconds after the first of the day, from -3,000 to 3,000. */
  const dense = (key: string, format: string) =>
    `${VISIT.replace(" UNIQUE", "")}; CREATE UNIQUE INDEX by_key ON Visit (${key});
    ${numbers(6001)} INSERT INTO Visit (id, at, couponId)
    SELECT id - 3001, strftime('${format}', ${+at(0) / 1000} + id - 3001, 'unixepoch'), 1 FROM n`;
  const [ISO, SPACED] = ["%Y-%m-%dT%H:%M:%f+00:00", "%Y-%m-%d %H:%M:%S"];
  const DENSE = ["at", "couponId, at"].flatMap((key) =>
    [ISO, SPACED].map((one) => [key, one] as const),
  );

  test.each(DENSE)(
    "parse few rows of a dense key on (%s) in the format %s",
    async (key, format) => {
      const local = new Sqlite(":memory:");
      onTestFinished(() => void local.close());
      await db.exec(dense(key, format));
      local.exec(dense(key, format));
      // The statements call these for each row that they examine.
      let calls = 0;
      const counted = (result: (value: unknown) => unknown) => (value: unknown) => {
        calls += 1;
        return result(value);
      };
      local.function(
        "typeof",
        counted((value) => (typeof value === "string" ? "text" : "")),
      );
      local.function(
        "length",
        counted((value) => BigInt(`${value}`.length)),
      );
      const run = async (sql: string, args: readonly unknown[] = []) => {
        const values = args.map((value) => (typeof value === "object" ? Number(value) : value));
        return { rows: local.prepare(sql).raw().all(values) as Value[][] };
      };
      const scans = await newScans();
      await sent(scans, "SELECT max(at) FROM Visit");
      vi.spyOn(scans, "read").mockImplementation(run);
      const from = `SELECT id FROM Visit WHERE ${key === "at" ? "" : "couponId = 1 AND"}`;
      const cursor = `SELECT at FROM Visit WHERE (${key}) = (${key === "at" ? "" : "1, "}?)`;
      for (const id of [-1500, 0, 1500])
        for (const [sql, ...expected] of [
          [`${from} at = ?`, id],
          [`${from} at IN (?, ?2)`, id, 2900],
          [`${from} (at = ? OR at = ?2)`, id, 2900],
          [`${from} at BETWEEN ? AND ?2 ORDER BY at LIMIT 2`, id, id + 1],
          [`${from} at < ? ORDER BY at DESC LIMIT 2`, id - 1, id - 2],
          [`${from} at >= (${cursor}) ORDER BY at LIMIT 2`, id, id + 1],
          [`${from} 1 ORDER BY at DESC LIMIT 1`, 3000],
        ] as [string, ...number[]][]) {
          calls = 0;
          const args = [second(id), second(2900)].slice(0, sql.split("?").length - 1);
          const { rows } = await executeWithDates({ sql, args }, scans, run);
          expect([rows.flat(), calls < 100], sql).toEqual([expected, true]);
        }
      calls = 0;
      const sql = "INSERT INTO Visit (couponId, at) VALUES (?, ?)";
      await executeWithDates({ sql, args: [1n, second(0)] }, scans, async () => {});
      expect(calls).toBeLessThan(100);
    },
  );

  test.each(DENSE)(
    "find any format amid a dense key on (%s) in the format %s",
    async (key, format) => {
      await db.exec(dense(key, format));
      const other = format === ISO ? "'2026-01-05 00:25:00'" : "'2026-01-05T00:25:00Z'";
      let { visit } = await prismaClient(cluster.url);
      const find = async (at: object, order: string) =>
        (await visit.findMany({ where: { couponId: 1, at }, orderBy: { at: order }, take: 2 })).map(
          ({ id }: { id: number }) => id,
        );
      for (const value of ["at", other, +second(1500), "'2026-01-05T05:55:00+05:30'"]) {
        await db.exec(`UPDATE Visit SET at = ${value} WHERE id = 1500`);
        // Only a scan finds an offset among so many rows.
        if (`${value}`.includes("+05")) ({ visit } = await prismaClient(cluster.url));
        expect(await find({ equals: second(1500) }, "asc")).toEqual([1500]);
        expect(await find({ gte: second(1499) }, "asc")).toEqual([1499, 1500]);
        expect(await find({ lte: second(1501) }, "desc")).toEqual([1501, 1500]);
        const data = { id: 9999, couponId: 1, at: second(1500) };
        await expect(visit.create({ data })).rejects.toMatchObject({ code: "P2002" });
      }
    },
  );

  /** Returns what reaches SQLite for a query, and the steps of its plan by their parents. */
  const explain = async (sql: string, ...args: unknown[]) =>
    executeWithDates({ sql, args }, await newScans(), async (text, values) => {
      const plan = await db.prepare(`EXPLAIN QUERY PLAN ${text}`).all([...values]);
      const ids = (await db
        .prepare(text)
        .pluck()
        .all([...values])) as unknown[];
      return { text, ids, steps: plan.map(({ detail }) => detail).join("\n") };
    });
  const FORMATS = [ISO, SPACED, "%Y-%m-%dT%H:%M:%fZ", "%s000"];

  test.each(FORMATS)("reach SQLite as they are written in the format %s", async (format) => {
    await db.exec(`${dense("at", format)}; ANALYZE`);
    const page = "ORDER BY at DESC, id DESC LIMIT ? OFFSET ?";
    for (const [where, args, expected] of [
      ["couponId + 0 = ?", [1], [3000, 2999]],
      ["(at < ? OR (at = ? AND id < ?))", [second(9), second(9), 10], [9, 8]],
      ["at < ?", [new Date(+second(9) + 1)], [9, 8]],
    ] as const) {
      const sql = `SELECT id, expires FROM Visit WHERE ${where} ${page}`;
      const { text, ids, steps } = await explain(sql, ...args, 2n, 0n);
      expect([text.slice(0, sql.length + 2), ids]).toEqual([`${sql} +`, expected]);
      expect(steps, where).not.toMatch(/SCAN Visit$/m);
    }
  });

  test.each(FORMATS)("let an index sort a correlated subquery in the format %s", async (format) => {
    await db.exec(dense("at", format));
    const sql = `SELECT (SELECT id FROM Visit v WHERE v.at < s.at ORDER BY v.at DESC LIMIT 1)
      FROM Visit s WHERE id = 9`;
    expect(await explain(sql)).toMatchObject({ text: sql, ids: [8] });
    await db.exec("INSERT INTO Visit (id, at) VALUES (9999, '2026-01-05T00:00:08.5Z')");
    expect((await explain(sql)).ids).toEqual([9999]);
  });

  test("need one check for a long list of compound keys", async () => {
    await db.exec(dense("couponId, at", ISO));
    const find = (count: number) => {
      const keys = Array.from({ length: count }, (_, id) => [id % 2, second(id)]);
      const where = keys.map(() => "(couponId = ? AND at = ?)").join(" OR ");
      const sql = `SELECT count(*) FROM Visit WHERE ${where}`;
      return explain(sql, ...keys.flat()).then(({ text, ids }) => [text.length - sql.length, ids]);
    };
    const [added] = await find(2);
    expect(await find(400)).toEqual([added, [200]]);
    await db.exec("UPDATE Visit SET at = '2026-01-05T00:05:01Z' WHERE id = 301");
    for (const count of [10, 20, 26, 30, 40, 60, 100, 400])
      expect((await find(count))[1]).toEqual([count / 2]);
  });

  test("scan only the new rows of a large column in one format", async () => {
    await db.exec(dense("at", ISO));
    const scans = await newScans();
    const max = () => sent(scans, "SELECT max(at) FROM Visit");
    await max();
    const read = vi.spyOn(scans, "read");
    await db.exec(`INSERT INTO Visit (at) VALUES (${iso(9)})`);
    await max();
    expect((await read.mock.results.at(-1)?.value)?.rows).toEqual([[1, 3001, "T29"]]);
    await db.exec(`INSERT INTO Visit (at) VALUES ('2026-01-05 00:00:00.5');
      ${numbers(50)} INSERT INTO Visit (at) SELECT strftime('${ISO}', '2027-01-01', id || ' days') FROM n`);
    await expect(max()).rejects.toThrow("several formats");
  });

  test.each(["<", ">", "="])("still use an index for %s", async (operator) => {
    await db.exec(
      `${COUPON}; CREATE INDEX by_date ON Coupon (expires);
      ${numbers(2000)} INSERT INTO Coupon (expires) SELECT id FROM n`,
    );
    const dates = await newScans();
    const order = operator === "=" ? "" : "ORDER BY Coupon.expires LIMIT 9";
    const given = {
      sql: `SELECT * FROM Coupon WHERE Coupon.expires ${operator} ? ${order}`,
      args: [at(1)],
    };
    const plan = await executeWithDates(given, dates, (sql, args) =>
      db.prepare(`EXPLAIN QUERY PLAN ${sql}`).all([...args]),
    );
    const steps = plan.filter(({ parent }) => parent === 0).map(({ detail }) => detail);
    expect(steps.join()).toMatch(/SEARCH Coupon USING INDEX|MULTI-INDEX OR/);
    expect(steps.join()).not.toMatch(/SCAN|TEMP B-TREE/);
  });
});
