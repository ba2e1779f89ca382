/** `balsa blob`: writes, reads, lists and removes large values. */

import { createReadStream, createWriteStream, statSync } from "node:fs";
import { rename, rm } from "node:fs/promises";
import { resolve } from "node:path";
import { addAbortSignal } from "node:stream";
import { pipeline } from "node:stream/promises";
import type { Command } from "commander";
import type { BlobInfo } from "../../client/index.ts";
import { checkTarget } from "../../recovery/output-file.ts";
import { PRIVATE_FILE } from "../../std/files.ts";
import { linesOf } from "../../std/terminal-text.ts";
import { type ConnectionOptions, databaseOptions, withDatabase } from "../connection-options.ts";
import { CliError, EXIT, type Output } from "../result.ts";
import { outputEnd, withInterrupt } from "../shutdown.ts";
import { formatTable, right } from "../table.ts";

const STANDARD = "-";

export function define(blob: Command, output: Output): void {
  blob.description("write, read, list and remove large values (docs/SQL.md#blobs)");
  const add = (name: string, description: string): Command =>
    databaseOptions(blob.command(name).description(description), "for each request", 10_000);
  add("put", "store a file as a blob; replaces any blob with the same name")
    .argument("<name>", "name of the blob")
    .argument("<file>", "file to read, or - for standard input")
    .option("--type <type>", "media type, such as image/png")
    .action((name, file, options) => putBlob(name, file, options, output));
  add("get", "copy a blob into a file")
    .argument("<name>", "name of the blob")
    .argument("<file>", "file to create, or - for standard output")
    .option("--force", "replace an existing file")
    .action((name, file, options) => getBlob(name, file, options, output));
  add("list", "list blobs by name")
    .argument("[prefix]", "list only names with this prefix")
    .option("--json", "print one JSON object for each blob")
    .action((prefix, options) => listBlobs(prefix, options, output));
  add("rm", "remove a blob")
    .argument("<name>", "name of the blob")
    .action((name, options) => removeBlob(name, options, output));
}

async function putBlob(
  name: string,
  file: string,
  options: ConnectionOptions & { readonly type?: string },
  output: Output,
): Promise<void> {
  const { type } = options;
  await withDatabase(options, (db) =>
    withInterrupt(
      "the blob is either unchanged or complete: see balsa blob list",
      async (signal) => {
        const source = file === STANDARD ? process.stdin : createReadStream(file);
        const given = type === undefined ? { signal } : { signal, type };
        const { id, size, sha256 } = await db.blob.write(name, source, given);
        output.out(`${name}: id ${id}, ${size} bytes, SHA-256 ${sha256}\n`);
      },
    ),
  );
}

async function getBlob(
  name: string,
  file: string,
  options: ConnectionOptions & { readonly force?: boolean },
  output: Output,
): Promise<void> {
  const path = file === STANDARD ? null : resolve(file);
  if (path !== null) checkTarget(path, options.force === true);
  const part = `${path}.part`;
  await withDatabase(options, (db) =>
    withInterrupt(
      path === null ? "the output is incomplete" : "no file was written",
      async (signal) => {
        const bytes = db.blob.createReadStream(name);
        if (path === null && process.stdout.isTTY) {
          for await (const text of addAbortSignal(signal, bytes).setEncoding("utf8"))
            output.data(linesOf(text));
          return;
        }
        if (path === null) {
          return pipeline(bytes, process.stdout, { signal, end: false }).catch((error: unknown) => {
            if (!outputEnd.signal.aborted) throw error;
          });
        }
        await pipeline(bytes, createWriteStream(part, { mode: PRIVATE_FILE }), { signal });
        await rename(part, path);
      },
      async () => {
        if (path !== null) await rm(part, { force: true });
      },
    ),
  );
  if (path !== null) output.out(`${file}: ${statSync(path).size} bytes\n`);
}

async function listBlobs(
  prefix: string | undefined,
  options: ConnectionOptions & { readonly json?: boolean },
  output: Output,
): Promise<void> {
  await withDatabase(options, async (db) => {
    const rows: string[][] = [];
    for await (const blob of db.blob.list(prefix === undefined ? {} : { prefix })) {
      if (options.json === true) output.out(`${JSON.stringify(blob)}\n`);
      else rows.push(cellsOf(blob));
    }
    if (options.json !== true) output.out(formatTable(COLUMNS, rows));
  });
}

const COLUMNS = [right("id"), right("bytes"), "written", "type", "name"];

function cellsOf({ id, size, writtenAt, type, name }: BlobInfo): string[] {
  return [`${id}`, `${size}`, writtenAt.toISOString(), type ?? "", name];
}

async function removeBlob(name: string, options: ConnectionOptions, output: Output): Promise<void> {
  await withDatabase(options, async (db) => {
    if (!(await db.blob.delete(name)))
      throw new CliError(EXIT.failed, `there is no blob "${name}"; see balsa blob list`);
    await db.blob.sweep();
    output.out(`removed ${name}; its space can be reused in a minute\n`);
  });
}
