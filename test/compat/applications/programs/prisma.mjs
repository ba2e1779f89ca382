/**
 * Prisma with balsa/prisma, storing dates as milliseconds. The migrations are checked in because
 * `prisma migrate` downloads a binary.
 */

import { execFileSync } from "node:child_process";
import { cpSync, readdirSync, readFileSync } from "node:fs";
import { PrismaBetterSqlite3 } from "@prisma/adapter-better-sqlite3";
import { PrismaBalsa } from "balsa/prisma";
import Sqlite from "better-sqlite3";
import { postOf, tags } from "./post.mjs";

function run(program, args, env) {
  const options = { stdio: "inherit", env: { ...process.env, ...env } };
  execFileSync(process.execPath, [`../../node_modules/${program}`, ...args], options);
}

export async function open({ file, endpoints }, version) {
  if (version === 1) {
    // Setting any path for the schema engine stops `generate` from downloading it.
    const env = { PRISMA_SCHEMA_ENGINE_BINARY: process.execPath, CHECKPOINT_DISABLE: "1" };
    run("prisma/build/index.js", ["generate"], env);
  }
  const name = readdirSync("prisma/migrations").sort()[version - 1];
  cpSync(`prisma/migrations/${name}`, `released/${name}`, { recursive: true });
  if (file) new Sqlite(file).exec(readFileSync(`released/${name}/migration.sql`, "utf8")).close();
  else
    run("balsa/dist/cli/main.js", ["migrate", "up", "--from", "prisma", "released"], {
      BALSA_ENDPOINTS: endpoints.join(),
    });

  const options = { timestampFormat: "unixepoch-ms" };
  const adapter = file
    ? new PrismaBetterSqlite3({ url: file }, options)
    : new PrismaBalsa({ endpoints }, options);
  const { PrismaClient } = await import("./generated/client.ts");
  const prisma = new PrismaClient({ adapter });
  return {
    add(n) {
      return prisma.post.create({
        data: { ...postOf(n), views: 2n ** 60n + BigInt(n), tags: { create: tags() } },
      });
    },
    async read() {
      const results = [
        await prisma.post.findMany({
          where: { published: { gt: new Date(5e11) } },
          include: { tags: true },
        }),
        await prisma.post.aggregate({
          _avg: { price: true },
          _max: { published: true, views: true },
        }),
        await prisma.$queryRaw`SELECT *, 1999 / ${100} AS share, id + 1 AS next FROM Post`,
      ];
      return JSON.parse(
        JSON.stringify(results, (_, value) => (typeof value === "bigint" ? `${value}n` : value)),
      );
    },
  };
}
