/**
 * Checks the version of an ORM when its adapter loads. package.json accepts any version, because
 * npm would otherwise refuse to install Balsa beside an ORM that needs no adapter.
 */

import { readFileSync } from "node:fs";
import { BalsaError } from "../../model/errors.ts";

const SUPPORTED = {
  "drizzle-orm": [/^(0\.45\.|1\.(?!0\.0-(?!rc\.([6-9]|\d\d))))/, "0.45, or 1.0.0-rc.6 or later"],
  knex: [/^[3-9]\./, "3 or later"],
  kysely: [/^(?!0\.(1?\d|2[0-7])\.|0\.29\.0$)/, "0.28, or 0.29.1 or later"],
  typeorm: [/^1\.[1-9]/, "1.1 or a later 1.x"],
} as const;

/** Returns the main file of an installed package, or null if it is missing or Balsa is bundled. */
export function resolvePeer(name: string): string | null {
  try {
    // A bundler does not follow this call.
    return process
      .getBuiltinModule("module")
      .createRequire(import.meta.url)
      .resolve(name);
  } catch {
    return null;
  }
}

/** @throws BalsaError INVALID_ARGUMENT if the installed version is not supported */
export function checkPeer(name: keyof typeof SUPPORTED): void {
  const folder = new RegExp(`^.*node_modules.${name}(?=[\\\\/])`).exec(
    resolvePeer(name) ?? "",
  )?.[0];
  if (folder === undefined) return;
  const { version } = JSON.parse(readFileSync(`${folder}/package.json`, "utf8"));
  const [pattern, range] = SUPPORTED[name];
  if (pattern.test(version)) return;
  const message = `Balsa's adapter does not work with ${name} ${version}: install version ${range}`;
  throw new BalsaError("INVALID_ARGUMENT", message);
}
