/** The client, which pages and route handlers share, also across hot reloads. */

import { connect, type Database } from "balsa";
import { drizzle } from "balsa/drizzle";
import { Jobs } from "balsa/jobs";
import * as schema from "./schema";

const LOCAL = "balsa://127.0.0.1:4001,127.0.0.1:4002,127.0.0.1:4003";

const shared = globalThis as { db?: Database };
shared.db ??= connect(process.env.DATABASE_URL ?? LOCAL);

export const db = shared.db;
export const orm = drizzle(db, { schema });
export const jobs = new Jobs<{ count: { note: number } }>(db);
