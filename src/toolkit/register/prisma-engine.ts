/** Finds the SQLite file that Prisma's native query engine is about to open. */

import { resolve } from "node:path";

interface EngineOptions {
  /** The text of the schema. */
  readonly datamodel?: string;
  readonly datasourceOverrides?: { readonly [datasource: string]: string };
  readonly env?: NodeJS.ProcessEnv;
  /** The folder of the schema, to which a file's path is relative. */
  readonly configDir?: string;
}

const DATASOURCE = /^\s*datasource\s+(\w+)\s*\{([^}]*)/m;
const URL_FIELD = /^\s*url\s*=\s*(env\(\s*)?"([^"]*)"/m;

/**
 * Returns undefined if the engine uses a driver adapter or another kind of database.
 * @param args those of the engine's constructor
 */
export function fileOfPrismaEngine([options, , adapter]: readonly unknown[]): string | undefined {
  if (adapter) return undefined;
  const { datamodel, datasourceOverrides, env, configDir } = (options ?? {}) as EngineOptions;
  const [, name = "", body = ""] = DATASOURCE.exec(datamodel ?? "") ?? [];
  const [, isVariable, value = ""] = URL_FIELD.exec(body) ?? [];
  const url = datasourceOverrides?.[name] ?? (isVariable ? env?.[value] : value);
  const file = /^(?:file|sqlite):([^?]+)/.exec(url ?? "")?.[1];
  return file === undefined || file === ":memory:" ? undefined : resolve(configDir ?? "", file);
}
