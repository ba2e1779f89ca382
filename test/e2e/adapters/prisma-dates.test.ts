/** Tests dates in several formats with Prisma's own client. */

import { describe, expect, onTestFinished, test, vi } from "vitest";
import { executeWithDates } from "../../../src/toolkit/adapters/prisma/dates.ts";
import { COUPON, cluster, db, VISIT } from "./orm-cluster.ts";
import { at, iso, newScans, numbers, sent } from "./prisma-date-samples.ts";
import { prismaClient } from "./tools.ts";

const ids = (rows: { id: number }[]) => rows.map(({ id }) => id).join("");

describe("Prisma's dates", () => {
  /** The row with the id N expires at N o'clock. */
  const ROWS = `INSERT INTO Coupon (id, expires) VALUES (1, '2026-01-05T01:00:00.000+00:00'),
    (2, ${at(2).getTime()}), (3, '2026-01-05 03:00:00'), (4, '2026-01-05T04:00:00.000Z'),
    (5, ${at(5).getTime()}), (6, '2026-01-04T22:00:00-08:00'), (7, NULL)`;

  test.each(
    ["id", "expires", "price, expires"].flatMap((key) => [
      [key, "before"],
      [key, "after"],
    ]),
  )("compare as instants, with an index on (%s) and rows from %s connecting", async (key, when) => {
    const prisma = await prismaClient(cluster.url);
    if (key === "id" && when === "after") await prisma.$connect();
    await db.exec(`${COUPON}; CREATE INDEX by_key ON Coupon (${key})`);
    if (when === "after") await prisma.$connect();
    await db.exec(ROWS);
    const find = async (query: object) => ids(await prisma.coupon.findMany(query));
    const where = (expires: unknown) => find({ where: { expires }, orderBy: { id: "asc" } });
    for (let hour = 1; hour <= 6; hour += 1) {
      const filters = ["lt", "lte", "equals", "gte", "gt"].map((name) =>
        where({ [name]: at(hour) }),
      );
      const [less, more] = ["123456".slice(0, hour - 1), "123456".slice(hour)];
      expect(await Promise.all(filters)).toEqual([less, less + hour, `${hour}`, hour + more, more]);
    }
    const some = [at(2), at(3), at(4)];
    expect(await where({ in: some })).toBe("234");
    expect(await where({ notIn: some })).toBe("156");
    expect(await where({ not: at(3) })).toBe("12456");
    expect(await find({ orderBy: { expires: "desc" } })).toBe("6543217");
    expect(await find({ orderBy: { expires: "asc" }, cursor: { id: 3 }, take: 3 })).toBe("345");
    const ends = await prisma.coupon.aggregate({
      _min: { expires: true },
      _max: { expires: true },
    });
    expect(ends).toEqual({ _min: { expires: at(1) }, _max: { expires: at(6) } });
    const raw = prisma.$queryRaw`SELECT id FROM Coupon c WHERE c.expires BETWEEN ${at(2)} AND ${at(5)}
      AND ${at(5)} > expires ORDER BY id`;
    expect(ids(await raw)).toBe("234");
    await prisma.coupon.updateMany({
      where: { expires: at(2) },
      data: { issued: at(0), expires: at(9) },
    });
    expect(await prisma.coupon.deleteMany({ where: { expires: { lt: at(6) } } })).toEqual({
      count: 4,
    });
  });

  test.each([
    [`${at(1).getTime()}`, at(2).getTime()],
    ["'2026-01-05T01:00:00.000+00:00'", "2026-01-05T02:00:00.000+00:00"],
    ["'2026-01-05T01:00:00.000Z'", "2026-01-05T02:00:00.000Z"],
    ["'2026-01-05 01:00:00'", "2026-01-05 02:00:00"],
    ["'2026-01-05 01:00:00.250'", "2026-01-05 02:00:00.000"],
    ["'2026-01-05 01:00:00.250000'", "2026-01-05 02:00:00.000000"],
    ["'2026-01-05'", "2026-01-05T02:00:00.000Z"],
  ])("are written in the format of the existing %s", async (existing, expected) => {
    await db.exec(`${COUPON}; INSERT INTO Coupon (id, expires) VALUES (1, ${existing})`);
    await (await prismaClient(cluster.url)).coupon.create({ data: { id: 2, expires: at(2) } });
    expect(await db.prepare("SELECT expires FROM Coupon WHERE id = 2").pluck().get()).toBe(
      expected,
    );
  });

  test.each(["T00:00:00.000Z", " 00:00:00", " 00:00:00.000"])(
    "keep their milliseconds, and a column that ends with %s in one format",
    async (time) => {
      vi.stubEnv("TZ", "Asia/Tokyo");
      onTestFinished(() => void vi.unstubAllEnvs());
      await db.exec(`${VISIT.replace(" UNIQUE", "")}; CREATE UNIQUE INDEX by_key ON Visit (couponId, at);
        INSERT INTO Visit (id, at, couponId) VALUES (1, '2026-01-05${time}', 1)`);
      const prisma = await prismaClient(cluster.url);
      const dates = [at(0), at(2), new Date(+at(2) + 250)];
      for (const id of [2, 3])
        await prisma.visit.create({ data: { id, couponId: 1, at: dates[id - 1] } });
      const expected = dates.map((at) => ({ at }));
      const query = { select: { at: true }, orderBy: { at: "asc" }, take: 3 };
      expect(await prisma.visit.findMany(query)).toEqual(expected);
      expect(await prisma.$queryRaw`SELECT at FROM Visit ORDER BY 1`).toEqual(expected);
      expect(ids(await prisma.$queryRaw`SELECT id, max(at) FROM Visit`)).toBe("3");
      expect(ids(await prisma.$queryRaw`SELECT id FROM Visit WHERE at >= '2026-01-05'`)).toBe(
        "123",
      );
      const move = (to?: Date) => prisma.visit.updateMany({ where: { id: 1 }, data: { at: to } });
      await expect(move(dates[2])).rejects.toMatchObject({ code: "P2002" });
      expect(await move(at(9))).toEqual({ count: 1 });
    },
  );

  test.each([`${at(3).getTime()}`, "'2026-01-05 03:00:00'"])(
    "sort as instants when %s joins an indexed column of ISO text",
    async (other) => {
      await db.exec(`${COUPON}; CREATE INDEX by_date ON Coupon (expires)`);
      await db.exec(`${numbers(2000)} INSERT INTO Coupon (id, expires)
        SELECT 2 - id, iif(id = 1, '2026', '2025') || '-01-05T01:00:00.000+00:00' FROM n`);
      const prisma = await prismaClient(cluster.url);
      const latest = async () =>
        (await prisma.coupon.findFirst({ orderBy: { expires: "desc" } })).id;
      expect(await latest()).toBe(1);
      await db.exec(`INSERT INTO Coupon (id, expires) VALUES (3, ${other})`);
      expect(await latest()).toBe(3);
    },
  );

  test("sort as instants once another client has updated a row in a column of defaults", async () => {
    await db.exec(`${COUPON}; CREATE INDEX by_key ON Coupon (price, expires); ${numbers(2000)}
      INSERT INTO Coupon (id, price, expires) SELECT id, 1, '2026-01-05 03:00:00' FROM n`);
    const prisma = await prismaClient(cluster.url);
    const first = () =>
      prisma.coupon.findFirst({ where: { price: 1 }, orderBy: { expires: "asc" } });
    await first();
    const other = await prismaClient(cluster.url);
    await other.coupon.update({ where: { id: 101 }, data: { expires: at(1) } });
    expect((await first()).id).toBe(101);
  });

  test("do not affect a field that only has the name of another table's date", async () => {
    await db.exec(`${COUPON}; ${VISIT}; ${ROWS};
      INSERT INTO Visit VALUES (1, 1, '9', 1), (2, 2, '10', 2), (3, 3, '1 year', 3)`);
    const prisma = await prismaClient(cluster.url);
    expect(ids(await prisma.visit.findMany({ orderBy: { expires: "asc" } }))).toBe("321");
    const ends = { _min: { expires: "1 year" }, _max: { expires: "9" } };
    const wanted = { _min: { expires: true }, _max: { expires: true } };
    expect(await prisma.visit.aggregate(wanted)).toEqual(ends);
    const renamed = prisma.$queryRaw`SELECT id, -id || '' expires FROM Coupon ORDER BY expires`;
    expect(ids(await renamed)).toBe("1234567");
    const byCoupon = { orderBy: { coupon: { expires: "desc" } } };
    expect(ids(await prisma.visit.findMany(byCoupon))).toBe("321");
  });

  test("are written in the format of their own column", async () => {
    const iso = (hour: number) => at(hour).toISOString().replace("Z", "+00:00");
    await db.exec(`${COUPON}; ${VISIT}; INSERT INTO Visit (id, at) VALUES (1, ${+at(1)});
      INSERT INTO Coupon VALUES (1, '${iso(1)}', ${+at(1)}, 0)`);
    const prisma = await prismaClient(cluster.url);
    await prisma.coupon.createMany({
      data: [2, 3].map((id) => ({ id, expires: at(id), issued: at(id) })),
    });
    await prisma.coupon.update({ where: { id: 1 }, data: { expires: at(5), issued: at(5) } });
    await prisma.$executeRaw`INSERT INTO Coupon VALUES (4, coalesce(NULL, ${at(4)}), ${at(4)}, 0)`;
    expect(await db.prepare("SELECT expires, issued FROM Coupon ORDER BY id").raw().all()).toEqual(
      [5, 2, 3, 4].map((hour) => [iso(hour), +at(hour)]),
    );
    const raw = prisma.$queryRaw`SELECT id FROM Coupon WHERE coalesce(expires, '') > ${at(3)}
      AND datetime(issued / 1000, 'unixepoch') < datetime(${at(5)})`;
    expect(ids(await raw)).toBe("4");
  });

  test.each(["at", "couponId, at"])("stay unique in a mixed key on (%s)", async (key) => {
    await db.exec(`${COUPON}; ${ROWS}; ${VISIT.replace(" UNIQUE", "")};
      CREATE UNIQUE INDEX by_key ON Visit (${key});
      INSERT INTO Visit SELECT id, expires, NULL, 1 FROM Coupon WHERE id < 7`);
    const prisma = await prismaClient(cluster.url);
    for (let hour = 1; hour <= 6; hour += 1) {
      const create = { id: 9, couponId: 1, at: at(hour) };
      const where =
        key === "at" ? { at: at(hour) } : { couponId_at: { couponId: 1, at: at(hour) } };
      await expect(prisma.visit.create({ data: create })).rejects.toMatchObject({ code: "P2002" });
      const update = { expires: "" };
      if (key === "at")
        expect((await prisma.visit.upsert({ where, create, update })).id).toBe(hour);
      const page = prisma.visit.findMany({ cursor: where, orderBy: { at: "asc" }, take: 2 });
      expect(ids(await page)).toBe("123456".slice(hour - 1, hour + 1));
    }
    await prisma.visit.create({ data: { id: 9, couponId: 1, at: at(9) } });
    expect(await prisma.visit.count()).toBe(7);
  });

  const spaced = (hour: number) => `'2026-01-05 0${hour}:00:00'`;
  const ms = (hour: number) => `${+at(hour)}`;

  test.each([
    ["ISO text", [iso, iso, iso, iso]],
    ["milliseconds", [ms, ms, ms, ms]],
    ["CURRENT_TIMESTAMP", [spaced, spaced, spaced, spaced]],
    ["a mix", [iso, ms, spaced, ms]],
  ])(
    "compare as instants in raw queries on %s, whatever other tables hold",
    async (name, formats) => {
      const rows = formats.map((format, row) => `(${row + 1}, ${format(row + 1)}, ${format(9)})`);
      await db.exec(`${COUPON}; ${VISIT}; INSERT INTO Coupon (id, expires, issued) VALUES ${rows};
      CREATE TABLE Old (a DATE, b DATE, c DATE); INSERT INTO Old VALUES (1, 1, 1);
      CREATE VIEW Recent AS SELECT id, expires FROM Coupon`);
      const prisma = await prismaClient(cluster.url);
      const find = async (sql: string) => ids(await prisma.$queryRawUnsafe(sql, at(3)));
      for (const sql of [
        "SELECT id FROM Coupon WHERE ? BETWEEN expires AND issued",
        "SELECT id FROM Coupon WHERE (expires, id) <= (?, 3)",
        "SELECT id FROM Coupon WHERE expires <= coalesce(?, issued)",
        "SELECT id FROM Coupon JOIN Old WHERE ? NOT NULL ORDER BY expires LIMIT 3",
        "SELECT id FROM Recent WHERE ? NOT NULL ORDER BY Recent.expires LIMIT 3",
      ])
        expect(await find(sql), sql).toBe("123");
      const indirect = "WITH q AS (SELECT ? AS t) SELECT id FROM Coupon, q WHERE expires <= q.t";
      if (name === "a mix") {
        const { message } = await find(indirect).catch((error) => error);
        await db.exec(/UPDATE .*;/.exec(message)?.[0] ?? "no advice");
      }
      expect(await find(indirect)).toBe("123");
      await prisma.$executeRaw`INSERT INTO Visit (id, expires) VALUES (1, ${at(1)})`;
      expect(await db.prepare("SELECT quote(expires) FROM Visit").pluck().get()).toBe(iso(1));
    },
  );

  test.each([iso, ms, spaced])("repeat the stored value of their parent (%#)", async (format) => {
    const other = (format === ms ? iso : ms)(1);
    await db.exec(`${VISIT}; INSERT INTO Visit (id, at) VALUES (1, ${format(1)});
      CREATE TABLE Old (a DATE, b DATE); INSERT INTO Old VALUES (${other}, ${other});
      ${COUPON.replace("expires DATETIME", "$& REFERENCES Visit (at)")}`);
    const prisma = await prismaClient(cluster.url);
    await prisma.visit.create({ data: { id: 2, at: at(2) } });
    await prisma.coupon.createMany({ data: [1, 2].map((id) => ({ id, expires: at(id) })) });
    expect(await prisma.coupon.count()).toBe(2);
  });

  test("leave a join alone if its large tables share one format", async () => {
    await db.exec(`${COUPON}; ${VISIT}; ${numbers(2000)} INSERT INTO Visit (at) SELECT id FROM n;
      INSERT INTO Coupon (expires) SELECT at FROM Visit`);
    const dates = await newScans();
    const sql = "SELECT 1 FROM Coupon c JOIN Visit v ON v.at = c.expires";
    expect(await executeWithDates({ sql, args: [] }, dates, async (sent) => sent)).toBe(sql);
  });

  test("leave a join of small tables alone only while they share one format", async () => {
    await db.exec(`${COUPON}; ${VISIT}; ${numbers(500)} INSERT INTO Visit (at) SELECT id FROM n;
      INSERT INTO Coupon (expires) SELECT at FROM Visit`);
    const dates = await newScans();
    const sql = "SELECT count(*) FROM Coupon c JOIN Visit v ON v.at = c.expires";
    expect(await sent(dates, sql)).toBe(sql);
    await db.exec("UPDATE Coupon SET expires = '1970-01-01T00:00:00.250Z' WHERE id = 250");
    expect(
      await db
        .prepare(await sent(dates, sql))
        .pluck()
        .get(),
    ).toBe(500);
  });

  test("scan a column again only after a write", async () => {
    await db.exec(`${COUPON}; INSERT INTO Coupon (expires) VALUES (${iso(1)})`);
    const dates = await newScans();
    const read = vi.spyOn(dates, "read");
    const scans = async () => {
      await sent(dates, "SELECT max(expires) FROM Coupon");
      return read.mock.calls.filter(([sql]) => sql.includes("count(*)")).length;
    };
    expect([await scans(), await scans()]).toEqual([1, 1]);
    await db.exec("UPDATE Coupon SET price = 1");
    expect([await scans(), await scans()]).toEqual([2, 2]);
  });

  /** The visit N is N hours after the first of the day, and has the coupon N % 2. */
  const visits = (key: string, format: (hour: number) => string) => {
    const time = `(${+at(0)} + id * 3600000)`;
    const text = format === iso ? "%Y-%m-%dT%H:%M:%f+00:00" : "%Y-%m-%d %H:%M:%S";
    const value = format === ms ? time : `strftime('${text}', ${time} / 1000, 'unixepoch')`;
    return `${COUPON}; ${VISIT.replace(" UNIQUE", "")}; CREATE UNIQUE INDEX by_key ON Visit (${key});
      ${numbers(2000)} INSERT INTO Visit (id, at, couponId) SELECT id, ${value}, id % 2 FROM n`;
  };
  const shifted = (hours: number, offset: string) => (hour: number) =>
    `'${at(hour + hours)
      .toISOString()
      .replace("Z", offset)}'`;
  const [east, west] = [shifted(14, "+14:00"), shifted(-12, "-12:00")];
  const plain = (hour: number) => `datetime(${iso(hour)})`;
  const FORMATS = { iso, ms, plain, east, west };
  const CHANGES = (["iso", "ms", "plain"] as const).flatMap((old) =>
    (Object.keys(FORMATS) as (keyof typeof FORMATS)[]).flatMap((odd) =>
      odd === old ? [] : ["at", "couponId, at"].map((key) => [old, key, odd] as const),
    ),
  );

  test.each(CHANGES)(
    "are exact at once when a row amid %s in a key on (%s) becomes %s",
    async (old, key, odd) => {
      await db.exec(visits(key, FORMATS[old]));
      const prisma = await prismaClient(cluster.url);
      const [where, hour] = [{ couponId: 1 }, 1001];
      const unique = key === "at" ? { at: at(hour) } : { couponId_at: { ...where, at: at(hour) } };
      const create = { id: 0, ...where, at: at(hour) };
      const run = async (client: typeof prisma, visit = client.visit) => [
        (await visit.findUnique({ where: unique }))?.id,
        // Prisma's upsert needs the model's key on `at` alone.
        key === "at"
          ? (await visit.upsert({ where: unique, create, update: { expires: "" } })).id
          : (await visit.update({ where: unique, data: { expires: "" } })).id,
        await visit.count({ where: { at: { gte: at(hour), lte: at(hour + 1) } } }),
        ...(await Promise.all(
          [
            { where, orderBy: { at: "asc" }, skip: 499 },
            { where, orderBy: { at: "desc" }, skip: 498 },
            { where, orderBy: { at: "asc" }, cursor: { id: hour - 2 } },
            { where, orderBy: { at: "desc" }, cursor: { id: hour } },
            { where: { ...where, at: { gt: at(hour - 3) } }, orderBy: { at: "asc" } },
            { where: { ...where, at: { lt: at(hour + 3) } }, orderBy: { at: "desc" } },
          ].map((query) => visit.findMany({ ...query, take: 2 }).then(ids)),
        )),
        ids(await client.$queryRawUnsafe(KEYSET, at(hour))),
      ];
      const expected = await run(prisma);
      const [up, down] = ["9991001", "10031001"];
      expect(expected).toEqual([hour, hour, 2, up, down, up, "1001999", up, down, "10011002"]);
      const change = `UPDATE Visit SET at = ${FORMATS[odd](hour)} WHERE id = ${hour}`;
      const undone = prisma.$transaction(
        async (tx: typeof prisma) => {
          await tx.$executeRawUnsafe(change);
          expect(await run(tx)).toEqual(expected);
          await tx.visit.create({ data: create });
        },
        { timeout: 60_000 },
      );
      await expect(undone).rejects.toMatchObject({ code: "P2002" });
      await db.exec(change);
      expect(await run(prisma)).toEqual(expected);
      await expect(prisma.visit.create({ data: create })).rejects.toMatchObject({ code: "P2002" });
    },
  );
  const KEYSET = "SELECT id FROM Visit WHERE (at, id) > (?, 0) ORDER BY at LIMIT 2";

  test.each(["at", "couponId, at"])(
    "notice another format in the middle of a key on (%s), also before its commit",
    async (key) => {
      await db.exec(`${visits(key, iso)};
        INSERT INTO Coupon (expires) SELECT at FROM Visit WHERE id % 100 = 1`);
      const prisma = await prismaClient(cluster.url);
      const run = async (client: typeof prisma) => {
        const find = (sql: string, ...args: Date[]) =>
          client.$queryRawUnsafe(sql, ...args).then(ids, String);
        return [
          await find("SELECT count(*) AS id FROM Coupon c JOIN Visit v ON v.at = c.expires"),
          await find("SELECT id FROM Visit ORDER BY at LIMIT 1 OFFSET 1000"),
          await find("SELECT id, at FROM Visit ORDER BY 2 LIMIT 1"),
          await find("WITH q AS (SELECT ? AS t) SELECT id FROM Visit, q WHERE at = t", at(1001)),
        ];
      };
      expect(await run(prisma)).toEqual(["20", "1001", "1", "1001"]);
      const change = `UPDATE Visit SET at = ${east(1001)} WHERE id = 1001`;
      const refused = expect.stringContaining("several formats");
      await prisma.$transaction(async (tx: typeof prisma) => {
        await tx.$executeRawUnsafe(change);
        expect(await run(tx)).toEqual(["20", "1001", refused, refused]);
      });
      expect(await run(prisma)).toEqual(["20", "1001", refused, refused]);
    },
  );

  test("collide with the row of their own key when other rows spell the instant differently", async () => {
    await db.exec(`${visits("couponId, at", iso)};
      INSERT INTO Visit (id, at, couponId) VALUES (0, ${ms(1001)}, 0)`);
    const { visit } = await prismaClient(cluster.url);
    for (const couponId of [0, 1]) {
      const data = [couponId, 2].map((one) => ({ id: -1 - one, couponId: one, at: at(1001) }));
      await expect(visit.createMany({ data })).rejects.toMatchObject({ code: "P2002" });
    }
    const moved = visit.update({ where: { id: 2 }, data: { at: at(1001) } });
    await expect(moved).rejects.toThrow("give a value for couponid in the same write");
    const move = (couponId: number) =>
      visit.update({ where: { id: 2 }, data: { at: at(1001), couponId } });
    for (const couponId of [0, 1])
      await expect(move(couponId)).rejects.toMatchObject({ code: "P2002" });
    await move(2);
    await visit.createMany({
      data: [
        { id: -1, at: at(1001) },
        { id: -2, at: at(1001), couponId: null },
      ],
    });
    await visit.create({ data: { id: -3, at: at(1001) } });
    expect(await visit.count({ where: { at: at(1001) } })).toBe(6);
  });

  const MILLISECONDS = `${COUPON}; ${VISIT}; INSERT INTO Visit (id, at, expires)
    VALUES (1, ${ms(1)}, '2026-06-01'), (2, ${Date.UTC(2999, 0)}, '2026-06-01')`;

  test.each([
    ["at < datetime('now')"],
    ["CURRENT_TIMESTAMP > at"],
    ["at < ?", "2026-06-01"],
    ["at BETWEEN '2026-01-01' AND '2026-06-01'"],
    ["at LIKE '2026%'"],
    ["at < expires"],
    ["(at, id) < ('2026-06-01', 0)"],
    ["coalesce(at, 0) < coalesce(NULL, strftime('%Y-%m-%d', 'now'))"],
    ["at < (SELECT date('now'))"],
    ["id IN (WITH q AS (SELECT date('now') t) SELECT id FROM Visit, q WHERE at < q.t)"],
    ["id IN (SELECT id FROM (SELECT id, at due FROM Visit) WHERE due < date('now'))"],
    ["date(at) = '2026-01-05'"],
    ["strftime('%Y', coalesce(at, 0)) = '2026'"],
  ])("refuse to treat milliseconds as text in %s", async (condition, ...args) => {
    await db.exec(MILLISECONDS);
    const prisma = await prismaClient(cluster.url);
    const run = () => prisma.$executeRawUnsafe(`DELETE FROM Visit WHERE ${condition}`, ...args);
    const { message } = await run().catch((error: Error) => error);
    expect(message).toContain("stored as milliseconds as text");
    await db.exec(/UPDATE .*;/.exec(message)?.[0] ?? "no advice");
    await run();
    expect(ids(await prisma.visit.findMany())).toBe("2");
  });

  test("allow raw queries that treat milliseconds as numbers", async () => {
    await db.exec(MILLISECONDS);
    const prisma = await prismaClient(cluster.url);
    for (const condition of [
      "datetime(at / 1000, 'unixepoch') < datetime('now')",
      "date(at / 1000, 'auto') = '2026-01-05'",
      "date(at / 86400000.0 + 2440587.5) = '2026-01-05'",
      "date('1970-01-01', (at / 1000) || ' seconds') = '2026-01-05'",
      "at < unixepoch('2026-06-01') * 1000",
      "at < strftime('%s', '2026-06-01') * 1000",
      "at < strftime('%s', 'now') || '000'",
      "at / 1000 < unixepoch(expires)",
      `at < '${ms(2)}' AND at != '' AND expires > '2026-01-01'`,
      `(at, expires) < (${ms(2)}, '2026-01-01')`,
      "iif(typeof(at) = 'text', date(at), date(at / 1000, 'unixepoch')) = '2026-01-05'",
    ])
      expect(
        ids(await prisma.$queryRawUnsafe(`SELECT id FROM Visit WHERE ${condition}`)),
        condition,
      ).toBe("1");
  });

  test("are distinct as instants", async () => {
    await db.exec(`${COUPON}; INSERT INTO Coupon (id, issued) VALUES (1, ${iso(1)}), (2, ${ms(1)}),
      (3, ${spaced(1)}), (4, ${east(1)}), (5, ${spaced(2)}), (6, ${ms(2)})`);
    const { coupon } = await prismaClient(cluster.url);
    expect(
      await coupon.findMany({ distinct: ["issued"], select: { id: true, issued: true } }),
    ).toEqual([
      { id: 1, issued: at(1) },
      { id: 5, issued: at(2) },
    ]);
  });

  test.each([
    "INSERT OR IGNORE INTO Visit (at) SELECT issued FROM Coupon",
    "INSERT OR IGNORE INTO Visit (id, at) SELECT * FROM (SELECT 2, issued FROM Coupon)",
    "INSERT OR IGNORE INTO Visit SELECT * FROM Coupon",
    "INSERT OR IGNORE INTO Visit (id, at) VALUES (2, (SELECT issued FROM Coupon))",
    "UPDATE OR IGNORE Visit SET at = issued FROM Coupon WHERE at IS NULL",
  ])("are copied to a unique key only in its format by %s", async (sql) => {
    await db.exec(`${COUPON}; ${VISIT}; INSERT INTO Coupon VALUES (2, ${ms(1)}, ${spaced(1)}, 0);
      INSERT INTO Visit (id, at) VALUES (1, ${iso(1)}), (3, NULL)`);
    const prisma = await prismaClient(cluster.url);
    const { message } = await prisma.$executeRawUnsafe(sql).catch((error: Error) => error);
    expect(message).toContain("copies dates to a unique key");
    await db.exec(/UPDATE .*;/.exec(message)?.[0] ?? "no advice");
    expect(await prisma.$executeRawUnsafe(sql)).toBe(0);
  });

  test.each(
    [iso, ms].flatMap((format) => ["at", "couponId, at"].map((key) => [key, format] as const)),
  )("need no scan for lookups, pages and inserts by a key on (%s) (%#)", async (key, format) => {
    await db.exec(visits(key, format));
    const dates = await newScans();
    const steps: unknown[] = [];
    const explain = async (sql: string, args: readonly unknown[] = []) => {
      const plan = db.prepare(`EXPLAIN QUERY PLAN ${sql}`).all([...args] as string[]);
      steps.push(...(await plan).map(({ detail }) => detail));
      return dates.dates.read(sql, args);
    };
    vi.spyOn(dates, "read").mockImplementation(explain);
    const from = `SELECT * FROM Visit WHERE ${key === "at" ? "" : "couponId = 1 AND"}`;
    for (const sql of [
      `${from} at = ?`,
      `${from} at < ? ORDER BY at DESC LIMIT 9`,
      `${from} (at, id) > (?, 0) ORDER BY at LIMIT 9`,
      `${from} at >= (SELECT at FROM Visit WHERE id = 9) AND ? NOT NULL ORDER BY at LIMIT 9`,
    ])
      await executeWithDates({ sql, args: [at(1001)] }, dates, explain);
    const sql = "INSERT INTO Visit (couponId, at) VALUES (?, ?)";
    await executeWithDates({ sql, args: [1, at(1001)] }, dates, async () => {});
    expect(steps.filter((step) => /SCAN Visit|ANY\(/.test(`${step}`))).toEqual([]);
  });

  test("notice at once that a new row of a large table has another format", async () => {
    await db.exec(`${COUPON}; ${VISIT}; ${numbers(2000)} INSERT INTO Visit (at) SELECT id FROM n;
      INSERT INTO Coupon (expires) SELECT at FROM Visit`);
    const join = "SELECT count(*) AS id FROM Coupon c JOIN Visit v ON v.at = c.expires";
    const indirect = "WITH q AS (SELECT ? AS t) SELECT id FROM Coupon, q WHERE expires > t";
    const runs = [];
    for (const [sql, ...args] of [[join], [`${SORTED} ORDER BY 2`], [indirect, at(1)]]) {
      const prisma = await prismaClient(cluster.url);
      runs.push(() => prisma.$queryRawUnsafe(sql, ...args).then(ids, String));
    }
    expect(await Promise.all(runs.map((run) => run()))).toEqual(["2000", "123456", ""]);
    await db.exec("INSERT INTO Coupon (expires) VALUES ('1970-01-01T00:00:00.250Z')");
    const refused = expect.stringContaining("several formats");
    expect(await Promise.all(runs.map((run) => run()))).toEqual(["2001", refused, refused]);
  });

  test("can fill a list beyond the limit of parameters", async () => {
    await db.exec(`${COUPON}; CREATE INDEX by_date ON Coupon (expires); ${ROWS}`);
    const prisma = await prismaClient(cluster.url);
    const where = { expires: { in: Array.from({ length: 40_000 }, (_, hour) => at(hour)) } };
    expect(await prisma.coupon.findMany({ where })).toHaveLength(6);
  });

  test("stay text for a date function, and become milliseconds in arithmetic", async () => {
    await db.exec(
      `${COUPON}; INSERT INTO Coupon (id, expires) VALUES (1, ${ms(1)}), (2, ${ms(4)})`,
    );
    const prisma = await prismaClient(cluster.url);
    const find = async (sql: string) => ids(await prisma.$queryRawUnsafe(sql, at(3)));
    const from = "SELECT id FROM Coupon, q WHERE";
    for (const sql of [
      `WITH q AS (SELECT ? AS t) ${from} expires / 1000 <= unixepoch(q.t)`,
      `WITH q(t) AS (VALUES (?)) ${from} expires <= unixepoch(t) * 1000 AND expires IS NOT NULL`,
      `WITH p AS (SELECT ? t), q AS (SELECT unixepoch(t) * 1000 u FROM p) ${from} expires <= u`,
      "SELECT (? - expires) / 7200000 AS id FROM Coupon LIMIT 1",
    ])
      expect(await find(sql), sql).toBe("1");
    const both = `WITH q AS (SELECT ? AS t) ${from} expires <= t AND date(t) > '2026'`;
    await expect(find(both)).rejects.toThrow("bind the Date separately");
  });

  test.each(["%Y", "%Y-%m"])("compare as text with the result of strftime('%s')", async (part) => {
    await db.exec(
      `${COUPON}; INSERT INTO Coupon (id, expires) VALUES (1, ${iso(1)}), (2, '2027-01-01')`,
    );
    const prisma = await prismaClient(cluster.url);
    const sql = `SELECT id, strftime('${part}', expires) AS part FROM Coupon GROUP BY part HAVING part`;
    expect(ids(await prisma.$queryRawUnsafe(`${sql} <= ?`, at(3)))).toBe("1");
    expect(ids(await prisma.$queryRawUnsafe(`${sql} > ?`, at(3)))).toBe("2");
  });

  test("sort a raw query by the column that SQLite would choose", async () => {
    await db.exec(`${COUPON}; ${VISIT}; ${ROWS};
      INSERT INTO Visit (id, expires) SELECT id, 9 - id FROM Coupon`);
    const prisma = await prismaClient(cluster.url);
    const find = async (sql: string) => ids(await prisma.$queryRawUnsafe(`${sql} NULLS LAST`));
    for (const sql of [
      "SELECT c.* FROM Coupon c LEFT JOIN Coupon p ON p.id = c.id - 1 ORDER BY expires",
      "SELECT * FROM Coupon JOIN Visit USING (id) ORDER BY expires",
      "SELECT c.* FROM Visit v JOIN Coupon AS c ON c.id = v.id ORDER BY expires",
      "SELECT c.* FROM Coupon c JOIN (SELECT * FROM Coupon) l ON l.id = c.id ORDER BY expires",
      "SELECT * FROM (SELECT id FROM Visit) JOIN Coupon USING (id) ORDER BY expires",
      "SELECT id FROM Coupon WHERE id IN (SELECT id FROM Visit) ORDER BY expires",
      "SELECT id, expires AS due FROM Coupon ORDER BY due",
      "SELECT id, c.expires issued FROM Coupon c ORDER BY issued",
    ])
      expect(await find(sql), sql).toBe("1234567");
    const byText = "SELECT v.* FROM Coupon c JOIN Visit v ON c.id = v.id ORDER BY expires";
    expect(await find(byText)).toBe("7654321");
  });

  test("meet a TEXT column in the format of timestampFormat", async () => {
    await db.exec(`${VISIT}; INSERT INTO Visit (id, expires) VALUES (1, ${ms(1)}), (2, ${ms(4)})`);
    const dates = await newScans("unixepoch-ms");
    const given = { sql: "SELECT id FROM Visit WHERE expires > ?", args: [at(3)] };
    expect(
      await executeWithDates(given, dates, (sql, args) => dates.read(sql, args)),
    ).toMatchObject({ rows: [[2]] });
  });

  test("can sort a raw UNION", async () => {
    await db.exec(`${COUPON}; INSERT INTO Coupon (id, expires) VALUES (1, 20), (2, 10)`);
    const prisma = await prismaClient(cluster.url);
    const union = prisma.$queryRaw`SELECT id, expires FROM Coupon WHERE id = 1
      UNION SELECT id, expires FROM Coupon WHERE id = 2 ORDER BY expires`;
    expect(ids(await union)).toBe("21");
  });

  const SORTED = "SELECT id, expires FROM Coupon WHERE id < 7";
  const HALVES = `${SORTED} AND id % 2 UNION ${SORTED} AND id % 2 = 0`;

  test.each([
    [`${SORTED} ORDER BY 2`, "123456"],
    ["SELECT * FROM Coupon WHERE id < 7 ORDER BY 2 DESC LIMIT 2", "65"],
    [`${HALVES} ORDER BY expires`, "123456"],
    [`SELECT 0 AS id, NULL AS due UNION ALL ${SORTED} ORDER BY due`, "0123456"],
    [
      "SELECT * FROM Coupon WHERE id < 3 UNION SELECT * FROM Coupon WHERE id = 3 ORDER BY expires",
      "123",
    ],
    ["SELECT id FROM (SELECT id, expires AS due FROM Coupon WHERE id < 7) ORDER BY due", "123456"],
    [`WITH q (id, due) AS (${SORTED}) SELECT id FROM q ORDER BY q.due`, "123456"],
    [`SELECT c.id FROM (${SORTED}) c LEFT JOIN Visit USING (id) ORDER BY c.expires`, "123456"],
    ["SELECT id FROM Coupon ORDER BY coalesce(expires, '9')", "1234567"],
    ["SELECT id FROM Coupon ORDER BY CASE WHEN id < 7 THEN expires END", "7123456"],
    [
      "SELECT id, (SELECT expires FROM Coupon WHERE id = c.id) due FROM Coupon c ORDER BY due",
      "7123456",
    ],
    ["SELECT id, max(expires) FROM Coupon", "6"],
    ["SELECT id FROM Coupon WHERE expires > '2026-01-05T04:30'", "56"],
    ["SELECT id FROM Coupon WHERE strftime('%H', expires) = '02'", "2"],
  ])("refuse %s until they are converted as the error says", async (sql, expected) => {
    await db.exec(`${COUPON}; ${VISIT}; ${ROWS}`);
    const prisma = await prismaClient(cluster.url);
    const { message } = await prisma.$queryRawUnsafe(sql).catch((error: Error) => error);
    expect(message).toContain("several formats");
    await prisma.$executeRawUnsafe(/UPDATE .*;/.exec(message)?.[0] ?? "no advice");
    expect(ids(await prisma.$queryRawUnsafe(sql))).toBe(expected);
  });

  const TWO = "2026-01-05T02:00:00.000+00:00";
  const VIEWS = `CREATE VIEW whole AS SELECT * FROM Coupon;
    CREATE VIEW late AS SELECT id FROM Coupon WHERE expires >= '${TWO}';
    CREATE VIEW outer_view AS SELECT * FROM late;
    CREATE VIEW filled AS SELECT id, coalesce(expires, '') due FROM Coupon;
    CREATE VIEW renamed (id, due) AS SELECT id, expires FROM Coupon`;

  test.each([
    ["expires = ?", TWO, "2"],
    [`expires = '${TWO}'`, null, "2"],
    ["expires >= ?", TWO, "23"],
    ["? <= expires", TWO, "23"],
    ["expires IN ('', ?)", TWO, "2"],
    ["expires IS ?", TWO, "2"],
    ["? IS NOT expires", TWO, "13"],
    ["expires BETWEEN '2026-01-05' AND ?", TWO, "12"],
    ["? BETWEEN date('2026-01-01') AND expires", TWO, "23"],
    ["(expires, id) >= (?, 0)", TWO, "23"],
    ["expires > '2026-01-05' || ?", "T01:30", "23"],
    ["expires LIKE ?", "2026-01-05T02%", "2"],
    ["CASE expires WHEN ? THEN 1 END", TWO, "2"],
    ["substr(expires, 1, 19) >= ?", "2026-01-05T02:00:00", "23"],
    ["trim(expires) >= ?", TWO, "23"],
    ["expires || '' >= ?", TWO, "23"],
    ["expires COLLATE NOCASE >= ?", TWO, "23"],
    ["`main`.`Coupon`.`expires` >= ?", TWO, "23"],
    ["expires >= ? AND typeof(price) = 'null'", TWO, "23"],
    ["(issued, expires) > (issued, ?)", TWO, "3"],
    ["expires <= '2026-01-05'", null, ""],
    ["id IN (SELECT id FROM late)", null, "23"],
    ["id IN (SELECT id FROM outer_view)", null, "23"],
    ["id IN (SELECT id FROM filled WHERE due >= ?)", TWO, "23"],
    ["id IN (SELECT id FROM renamed WHERE due >= ?)", TWO, "23"],
    ["id IN (SELECT id FROM (SELECT * FROM whole) w WHERE w.expires >= ?)", TWO, "23"],
    ["id IN (SELECT id FROM (SELECT id, expires due FROM Coupon c) c WHERE c.due >= ?)", TWO, "23"],
    ["id = 2 AND (WITH q AS (SELECT expires FROM Coupon) SELECT ? IN q)", TWO, "2"],
    ["id = (SELECT id FROM (SELECT * FROM (Coupon) ORDER BY 2 LIMIT 1))", null, "1"],
    ["id IN (SELECT id FROM (Coupon) WHERE expires >= ?)", TWO, "23"],
    ["id IN (SELECT id FROM Coupon JOIN (SELECT ? expires) USING (expires))", TWO, "2"],
    ["id IN (SELECT id FROM Coupon NATURAL JOIN (SELECT ? expires))", TWO, "2"],
    ["id = (SELECT count(*) FROM (SELECT DISTINCT price, expires FROM Coupon))", null, "3"],
    ["id = (SELECT count(*) FROM (SELECT DISTINCT * FROM whole))", null, "3"],
  ])("refuse mixed formats in %s until they are converted", async (condition, text, expected) => {
    const prisma = await prismaClient(cluster.url);
    await prisma.$connect();
    await db.exec(
      `${COUPON}; INSERT INTO Coupon (id, expires) VALUES (1, ${iso(1)}), (3, ${iso(3)});
      ${VIEWS}`,
    );
    const sql = `SELECT id FROM Coupon WHERE ${condition}`;
    const find = () => prisma.$queryRawUnsafe(sql, ...(text === null ? [] : [text]));
    for (const other of [spaced(2), ms(2), `'${at(2).toISOString()}'`]) {
      await db.exec(`REPLACE INTO Coupon (id, expires) VALUES (2, ${other})`);
      const { message } = await find().catch((error: Error) => error);
      expect(message, other).toContain("several formats");
      await db.exec(/UPDATE .*;/.exec(message)?.[0] ?? "no advice");
      expect(ids(await find())).toBe(expected);
    }
  });

  test.each([
    "date(expires) = '2026-01-05'",
    "strftime('%Y', expires) = '2026' AND julianday(expires) - julianday(issued) NOT NULL",
  ])("evaluate %s on any text, but not on milliseconds too", async (condition) => {
    await db.exec(
      `${COUPON}; INSERT INTO Coupon (id, expires) VALUES (1, ${iso(1)}), (2, ${spaced(2)})`,
    );
    const prisma = await prismaClient(cluster.url);
    const find = () => prisma.$queryRawUnsafe(`SELECT id FROM Coupon WHERE ${condition}`);
    expect(ids(await find())).toBe("12");
    await db.exec(`INSERT INTO Coupon (id, expires) VALUES (3, ${ms(3)})`);
    await expect(find()).rejects.toThrow("several formats");
  });

  test("refuse a write or a sort that mixes columns, or a format that has just appeared", async () => {
    await db.exec(`${COUPON}; ${VISIT}; INSERT INTO Visit (id, at) VALUES (1, ${ms(2)});
      INSERT INTO Coupon (id, expires) VALUES (1, ${iso(1)})`);
    const prisma = await prismaClient(cluster.url);
    const run = (sql: string) => prisma.$queryRawUnsafe(sql);
    await run("SELECT (SELECT max(at) FROM Visit) a, max(expires) b FROM Coupon");
    await run(
      "SELECT json_array(at, c.expires) FROM Visit, Coupon c WHERE at > 1 AND c.expires > ''",
    );
    await run("SELECT * FROM (SELECT expires FROM Coupon UNION ALL SELECT at FROM Visit)");
    await db.exec(`INSERT INTO Coupon (id, expires) VALUES (2, ${spaced(3)})`);
    await expect(run(`${SORTED} ORDER BY 2`)).rejects.toThrow("several formats");
    await db.exec("DELETE FROM Coupon WHERE id = 2");
    for (const sql of [
      `${SORTED} UNION ALL SELECT id, at FROM Visit ORDER BY expires`,
      "SELECT expires FROM Coupon EXCEPT SELECT at FROM Visit",
      "SELECT coalesce(at, c.expires) due FROM Visit, Coupon c ORDER BY due",
      "SELECT 1 FROM (SELECT expires FROM Coupon UNION ALL SELECT at FROM Visit) WHERE expires > ''",
      "DELETE FROM Coupon WHERE expires NOT IN (SELECT at FROM Visit)",
    ])
      await expect(run(sql), sql).rejects.toThrow("several formats");
    expect(await prisma.coupon.count()).toBe(1);
  });

  test("allow raw queries whose result does not depend on their formats", async () => {
    await db.exec(
      `${COUPON}; ${VISIT}; ${ROWS}; UPDATE Coupon SET issued = ${iso(1)} WHERE id = 1;
      ${VIEWS}`,
    );
    const prisma = await prismaClient(cluster.url);
    for (const sql of [
      `${SORTED} ORDER BY 1`,
      `${HALVES.replace("UNION", "UNION ALL")} ORDER BY id`,
      "SELECT * FROM whole WHERE expires IS NOT NULL ORDER BY expires",
      "SELECT id, due FROM renamed WHERE due NOT NULL",
      `WITH q (id, expires) AS (${SORTED}) SELECT q.* FROM q WHERE EXISTS (SELECT * FROM Coupon)`,
      `${SORTED} ORDER BY expires IS NULL, expires`,
      `${SORTED} AND date(issued) NOT NULL ORDER BY id`,
      "SELECT id, typeof(expires), count(expires) n FROM Coupon GROUP BY 1 HAVING n > 0 ORDER BY 3, 1",
      "UPDATE Coupon SET issued = issued WHERE id < 7 RETURNING id, expires",
      `INSERT INTO Coupon (id, expires) ${SORTED}
        ON CONFLICT (id) DO UPDATE SET expires = excluded.expires RETURNING id`,
    ])
      expect(ids(await prisma.$queryRawUnsafe(sql)), sql).toBe("123456");
  });

  test("give the same results in Prisma's own queries before and after a conversion", async () => {
    await db.exec(`${COUPON}; ${VISIT}; ${ROWS}; UPDATE Coupon SET issued = coalesce(expires, 0);
      INSERT INTO Visit (id, at, couponId) SELECT id, issued, id FROM Coupon`);
    const prisma = await prismaClient(cluster.url);
    const { coupon, visit } = prisma;
    const [expires, late] = [{ expires: true }, { gt: at(2) }];
    const run = async () => [
      await coupon.findMany({ include: { visits: { orderBy: { at: "desc" }, take: 1 } } }),
      await coupon.findMany({ where: { visits: { some: { at: late } }, NOT: { expires: null } } }),
      await coupon.findMany({ where: { expires: { gte: coupon.fields.issued } } }),
      await coupon.findMany({ distinct: ["expires"], orderBy: { expires: "asc" }, take: -3 }),
      await coupon.findMany({ orderBy: { expires: { sort: "asc", nulls: "last" } } }),
      await coupon.findMany({
        orderBy: [{ issued: "desc" }, { expires: "asc" }],
        cursor: { id: 4 },
      }),
      await coupon.count({ select: expires, where: { expires: late }, take: 3 }),
      await coupon.aggregate({
        _max: expires,
        _count: expires,
        orderBy: { issued: "asc" },
        take: 3,
      }),
      await coupon.groupBy({ by: ["expires"], _count: expires, having: { expires: late } }),
      await coupon.groupBy({ by: ["id"], _min: expires, orderBy: { _count: { expires: "asc" } } }),
      await visit.findMany({ orderBy: { coupon: { expires: "desc" } }, cursor: { id: 4 } }),
      await visit.findMany({ orderBy: { at: "asc" }, cursor: { at: at(3) } }),
      await visit.findMany({ where: { coupon: { expires: late } } }),
      await Promise.all([2, 3].map((hour) => visit.findUnique({ where: { at: at(hour) } }))),
      await visit.upsert({
        where: { at: at(3) },
        create: { id: 9, at: at(3) },
        update: { expires: "" },
      }),
      await visit.update({ where: { at: at(3) }, data: { expires: null } }),
    ];
    const mixed = await run();
    const all = "SELECT max(c.expires), max(issued), max(at) FROM Coupon c, Visit";
    const { message } = await prisma.$queryRawUnsafe(all).catch((error: Error) => error);
    await db.exec(/UPDATE .*;/.exec(message)?.[0] ?? "no advice");
    await prisma.$queryRawUnsafe(all);
    expect(mixed).toEqual(await run());
  });

  test("compare as instants in groups", async () => {
    await db.exec(`${COUPON}; ${ROWS}; UPDATE Coupon SET price = (id + 1) / 2`);
    const prisma = await prismaClient(cluster.url);
    const prices = async (expires: object) => {
      const query = { by: ["price"], having: { expires }, orderBy: { _max: { expires: "desc" } } };
      return (await prisma.coupon.groupBy(query))
        .map(({ price }: { price: object }) => price)
        .join("");
    };
    expect(await prices({ _max: { gt: at(2) } })).toBe("32");
    expect(await prices({ _min: { in: [at(1), at(5)] } })).toBe("31");
    await db.exec(`UPDATE Coupon SET expires = ${+at(1)} WHERE id > 1`);
    expect(await prisma.coupon.groupBy({ by: ["expires"] })).toEqual([{ expires: at(1) }]);
  });

  test.each(
    ["expires", "price, expires"].flatMap((key) =>
      [`${+at(3)}`, "'2026-01-05 03:00:00'", "'2026-01-04T19:00:00.000-08:00'"].map((odd) => [
        key,
        odd,
      ]),
    ),
  )("find the latest row by an index on (%s) if only that row is %s", async (key, odd) => {
    await db.exec(`${COUPON}; CREATE INDEX by_key ON Coupon (${key});
      ${numbers(2000)}
      INSERT INTO Coupon (id, price, expires) SELECT id, id % 2, iif(id = 101, ${odd},
        iif(id % 2, '2026-01-05', iif(id % 4, '2025-01-01', '2027-01-01')) || 'T01:00:00.000+00:00') FROM n`);
    const prisma = await prismaClient(cluster.url);
    const latest = await prisma.coupon.findFirst({
      where: { price: 1 },
      orderBy: { expires: "desc" },
    });
    expect(latest.id).toBe(101);
    expect(ids(await prisma.coupon.findMany({ where: { expires: at(3) } }))).toBe("101");
  });
});
