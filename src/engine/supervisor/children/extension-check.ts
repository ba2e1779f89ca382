/**
 * Test-loads extensions in a separate process when a node starts, because they may crash or hang.
 */

import { BalsaError } from "../../../model/errors.ts";
import type { Extension, KnownExtension } from "../../../model/extension.ts";
import type { Logger } from "../../../ports/environment.ts";
import { messageOf } from "../../../std/error-message.ts";
import { withFileWorker } from "./file-worker-client.ts";

/** Time limit for loading one extension, including process startup. */
const LOAD_MS_MAX = 10_000;

export interface ExtensionCheckParts {
  readonly logger: Logger;
  /** Time limit for loading one extension, in milliseconds. Defaults to 10,000. */
  readonly loadMsMax?: number;
}

/** @throws BalsaError INVALID_ARGUMENT if an extension cannot be used */
export async function checkExtensions(
  extensions: readonly Extension[],
  { logger, loadMsMax = LOAD_MS_MAX }: ExtensionCheckParts,
): Promise<readonly KnownExtension[]> {
  const known: KnownExtension[] = [];
  const options = { dir: "", extensions: [], logger, budget: { runMsMax: loadMsMax } };
  await withFileWorker(options, async (worker) => {
    for (const extension of extensions) {
      const names = await worker.run("learnNames", extension).catch((error: unknown) => {
        if (error instanceof BalsaError) throw error;
        const message = `extension ${extension.name} cannot be used: ${messageOf(error)}`;
        throw new BalsaError("INVALID_ARGUMENT", message);
      });
      known.push(names);
    }
  });
  checkDistinctNames(known);
  for (const { name, path, sha256, deterministic, functions, collations, modules } of known) {
    const facts = { extension: name, path, sha256, deterministic, functions, collations, modules };
    logger.info(facts, "extension loaded");
  }
  return known;
}

/**
 * @throws BalsaError INVALID_ARGUMENT if two extensions define the same name, because one would
 *   silently override the other
 */
export function checkDistinctNames(known: readonly KnownExtension[]): void {
  for (const kind of ["functions", "collations", "modules"] as const) {
    const owners = new Map<string, string>();
    for (const { name, [kind]: names } of known) {
      for (const one of names) {
        const other = owners.get(one);
        if (other !== undefined) {
          const what = `${other} and ${name} both define a ${kind.slice(0, -1)} named ${one}`;
          throw new BalsaError("INVALID_ARGUMENT", `extensions: ${what}; use only one of them`);
        }
        owners.set(one, name);
      }
    }
  }
}
