/** `--context`, which fills a command's options from the folder of `balsa init`. */

import { join, resolve } from "node:path";
import { type Command, Option } from "commander";
import { requireHarmless, useBucket } from "../deploy/folder/folder-trust.ts";
import {
  readSavedCluster,
  SAVED_FILES,
  type SavedCluster,
  savedExtensions,
  savedTls,
} from "../deploy/folder/saved-cluster.ts";
import { OperatorError } from "../model/operator.ts";

/** The options that `useSavedCluster` sets. */
export interface ContextOptions {
  readonly context?: string;
  readonly saved?: SavedCluster;
  /** The archive to read if the command names none. */
  readonly savedArchive?: string | undefined;
}

/** There is no environment variable, which could send a command to production unnoticed. */
export function contextOption(): Option {
  const text = "use the cluster in this folder of balsa init (default: the current folder, if any)";
  return new Option("--context <folder>", text);
}

/**
 * Fills a command's options from the folder in `--context`, or from the current folder unless a
 * flag or variable gives the endpoints. Flags override the folder, and variables do so only without
 * `--context`.
 *
 * @returns the cluster, or null if the command does not use one
 */
export function useSavedCluster(command: Command): SavedCluster | null {
  const has = (name: string) => command.options.some((one) => one.attributeName() === name);
  if (!has("context")) return null;
  const { context } = command.opts<ContextOptions>();
  const isGiven = (name: string) => {
    const source = command.getOptionValueSource(name);
    return source === "cli" || (source === "env" && context === undefined);
  };
  if (isGiven("url") || isGiven("endpoints")) {
    if (context === undefined) return null;
    throw new OperatorError(
      "INVALID_ARGUMENT",
      "--context cannot be combined with --url or --endpoints",
    );
  }
  const saved = readSavedCluster(context ?? ".");
  if (saved === null) {
    if (context === undefined) return null;
    const message = `${resolve(context)} is not a folder of balsa init, or this user cannot read it`;
    throw new OperatorError("INVALID_ARGUMENT", message);
  }
  const takes = (name: string) => has(name) && !isGiven(name);
  if (context === undefined)
    requireHarmless(saved, {
      extensions: takes("extension"),
      hosts: takes("endpoints"),
      archive: takes("archiveKey"),
    });
  const { dir, record } = saved;
  const { ca, cert, key } = savedTls(saved);
  const variable = context === undefined ? process.env["BALSA_ARCHIVE"] : undefined;
  const values = {
    url: undefined,
    endpoints: record.machines.map(({ address }) => address),
    tlsCa: ca,
    // A user who sets a token expects to have only that token's role.
    ...(process.env["BALSA_TOKEN"] ? {} : { tlsCert: cert, tlsKey: key }),
    archive: record.archive || undefined,
    archiveKey: join(dir, SAVED_FILES.archiveKey),
    extension: savedExtensions(saved),
  };
  const named = isGiven("archive") ? command.getOptionValue("archive") : variable;
  const archive: string = command.args.find((arg) => /^s3:/.test(arg)) ?? named ?? record.archive;
  for (const [name, value] of Object.entries(values))
    if (takes(name)) command.setOptionValueWithSource(name, value, "config");
  command.setOptionValue("saved", saved).setOptionValue("savedArchive", variable ?? values.archive);
  const bucketOf = (url: string) => /^s3:\/\/[^/?]*/.exec(url)?.[0];
  // A command without a key, such as `renew --archive`, reads only the folder's own archive.
  const readsAnother = has("archiveKey") && bucketOf(archive) !== bucketOf(record.archive);
  if (!readsAnother) useBucket(saved, context !== undefined);
  return saved;
}
