/** Dates and statements that the tests of Prisma's dates share. */

import { DateColumns } from "../../../src/toolkit/adapters/prisma/date-columns.ts";
import { DateScans } from "../../../src/toolkit/adapters/prisma/date-scans.ts";
import { executeWithDates } from "../../../src/toolkit/adapters/prisma/dates.ts";
import { db } from "./orm-cluster.ts";

export const numbers = (count: number) =>
  `WITH RECURSIVE n(id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM n WHERE id < ${count})`;

export async function newScans(format?: "unixepoch-ms"): Promise<DateScans> {
  const dates = new DateColumns(db, format);
  await dates.refresh();
  return new DateScans(dates);
}

export const at = (hour: number) => new Date(Date.UTC(2026, 0, 5, hour));

export const iso = (hour: number) => `'${at(hour).toISOString().replace("Z", "+00:00")}'`;

export const sent = async (dates: DateScans, sql: string, ...args: unknown[]) =>
  executeWithDates({ sql, args }, dates, async (text) => text);
