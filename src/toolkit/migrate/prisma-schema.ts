/**
 * Reads the unique indexes of Prisma's schema. A generated rebuild omits an index both if the
 * schema has lost it and if another branch has added it, and only the schema tells these apart.
 */

import { readdir, readFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { foldCase } from "../../model/tokenizer.ts";
import type { Migration } from "./migration-files.ts";

const STRING_OR_COMMENT = /("(?:[^"\\\n]|\\.)*")|\/\/.*|\/\*[\s\S]*?\*\//g;
const MODEL = /^\s*model\s+(\w+)\s*\{(.*?)^\s*\}/gms;

/** Returns the lowercase names of the unique indexes in the schema beside a migration's folder. */
export async function prismaIndexesOf({ path, tool }: Migration): Promise<string[]> {
  if (tool?.kind !== "prisma") return [];
  const home = join(dirname(path), "../..");
  const files = [];
  for (const dir of [home, join(home, "models"), join(home, "schema")]) {
    const names = await readdir(dir).catch(() => []);
    files.push(...names.filter((name) => name.endsWith(".prisma")).map((name) => join(dir, name)));
  }
  const texts = await Promise.all(files.map((file) => readFile(file, "utf8").catch(() => "")));
  return uniqueIndexesIn(texts.join("\n"));
}

export function uniqueIndexesIn(schema: string): string[] {
  const models = [...schema.replace(STRING_OR_COMMENT, "$1").matchAll(MODEL)];
  return models.flatMap(([, model = "", body = ""]) => {
    const table = /@@map\(\s*(?:name:\s*)?"([^"]+)"/.exec(body)?.[1] ?? model;
    const columnOf = (field: string) =>
      new RegExp(`^\\s*${field}\\s.*[^@]@map\\(\\s*(?:name:\\s*)?"([^"]+)"`, "m").exec(body)?.[1];
    return body.split("\n").flatMap((line) => {
      const [, list, own, rest = ""] =
        /^\s*(?:@@unique\([^[]*\[([^\]]*)\]|(\w+)\s.*@unique\b)(.*)/.exec(line) ?? [];
      const fields = (list ?? own)?.replace(/\([^)]*\)/g, "").match(/\w+/g);
      if (!fields) return [];
      const columns = fields.map((field) => columnOf(field) ?? field).join("_");
      const name = /^[^@]*\bmap:\s*"([^"]+)"/.exec(rest)?.[1];
      return foldCase(name ?? `${table}_${columns}_key`);
    });
  });
}
