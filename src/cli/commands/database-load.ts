/**
 * Loads one database into a running cluster: from a file for `balsa database import`, from the
 * archive for `rewind`, or from another database for `create --from`.
 */

import { resolve } from "node:path";
import type { Command } from "commander";
import type { Database } from "../../client/index.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import type { ExtensionOptions } from "../../model/extension.ts";
import type { Operation } from "../../model/operator.ts";
import { loadFile } from "../../recovery/load.ts";
import { confirm } from "../confirm.ts";
import { type ConnectionOptions, withDatabases } from "../connection-options.ts";
import { nodeFlag } from "../options.ts";
import { type Output, showEvents } from "../result.ts";
import { withInterrupt } from "../shutdown.ts";

export interface LoadOptions extends ConnectionOptions {
  readonly extension?: readonly ExtensionOptions[];
  readonly replace?: boolean;
  readonly yes?: boolean;
}

const ALL_OR_NOTHING = "the database has either all of the file or none of it";

export function fork(
  name: string,
  from: string,
  options: ConnectionOptions,
  output: Output,
): Promise<void> {
  return withInterrupt(ALL_OR_NOTHING, (signal) =>
    withDatabases(options, (db) =>
      db.databases.create(name, {
        from,
        signal,
        onCopyProgress: ({ bytes: done, totalBytes: total }) =>
          output.progress({ step: done === 0 ? "preparing the copy" : "copying", done, total }),
      }),
    ),
  );
}

export function defineImport(command: Command, output: Output): void {
  command
    .argument("<name>", "database to create or replace")
    .argument("<file>", "SQLite file; must not be open in another program")
    .option("--replace", "replace the content of an existing database, after asking")
    .option("--yes", "do not ask")
    .addOption(nodeFlag("extensions"))
    .action((name, file, options) => importFile(name, file, options, output));
}

/** Creates or replaces a database from an SQLite file, after the checks of `balsa import`. */
async function importFile(
  name: string,
  file: string,
  options: LoadOptions,
  output: Output,
): Promise<void> {
  const { replace = false } = options;
  if (replace && options.yes !== true)
    await confirm(`this discards all data of the database ${name}`, name, output);
  const source = resolve(file);
  const extensions = readExtensions(options.extension ?? []).map(learnNames);
  await withUpload(options, output, (db, operation) =>
    loadFile(db, { name, replace, source, extensions }, operation),
  );
  output.out(`${replace ? "replaced" : "created"} database ${name}\n`);
}

/** Runs an upload that Ctrl-C can stop. */
export function withUpload<T>(
  options: ConnectionOptions,
  output: Output,
  upload: (db: Database, operation: Operation) => Promise<T>,
): Promise<T> {
  return withInterrupt(ALL_OR_NOTHING, (signal) =>
    withDatabases(options, (db) => upload(db, { signal, onEvent: showEvents(output) })),
  );
}
