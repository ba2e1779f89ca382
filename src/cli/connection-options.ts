/** Options and connection helpers shared by the commands that talk to a running cluster. */

import { type Command, Option } from "commander";
import {
  type ClusterAdmin,
  type ConnectOptions,
  type Database,
  Databases,
  type SecurityOptions,
} from "../client/index.ts";
import { resolveConnectOptions } from "../client/options/options.ts";
import { toConnectOptions } from "../client/options/url.ts";
import { isMain } from "../model/databases.ts";
import { formatExtension } from "../model/extension.ts";
import { askAdmin, askDatabase, type ClusterConnection } from "../recovery/connections.ts";
import { shellWord } from "../std/shell-command.ts";
import { contextOption } from "./context.ts";
import {
  DAY_MS,
  databaseOption,
  nodeFlag,
  parseEndpoints,
  parseInteger,
  type TlsFlags,
  tlsOf,
} from "./options.ts";
import { CliError, EXIT } from "./result.ts";

export interface ConnectionOptions extends TlsFlags {
  readonly endpoints: readonly string[];
  readonly deadlineMs: number;
  /** Set only by commands that have `databaseOptions`. */
  readonly database?: string;
  /** Options from the URL that have no equivalent flag. */
  readonly fromUrl?: ConnectOptions;
  /** Whether to ignore `BALSA_TOKEN`. */
  readonly usesCertificate?: boolean;
}

const DEFAULT_ENDPOINTS = ["127.0.0.1:4001", "127.0.0.1:4002", "127.0.0.1:4003"];

/**
 * Adds `--context`, `--url`, `--endpoints`, `--tls-…` and `--deadline-ms`. `limits` describes what
 * the deadline applies to.
 */
export function connectionOptions(command: Command, limits: string, deadlineMs: number): Command {
  command.addOption(contextOption());
  command.addOption(
    new Option("--url <url>", "cluster to connect to: balsa://HOST:PORT,…?tls.ca=FILE").env(
      "BALSA_URL",
    ),
  );
  command.addOption(
    new Option("--endpoints <list>", "nodes to connect to: HOST:PORT,HOST:PORT,…")
      .env("BALSA_ENDPOINTS")
      .argParser(parseEndpoints)
      .default(DEFAULT_ENDPOINTS, DEFAULT_ENDPOINTS.join(",")),
  );
  for (const name of ["tlsCa", "tlsCert", "tlsKey"] as const) command.addOption(nodeFlag(name));
  return command
    .hook("preAction", applyUrl)
    .addOption(
      new Option("--deadline-ms <ms>", `time limit ${limits}`)
        .env("BALSA_DEADLINE_MS")
        .argParser(parseInteger(1, DAY_MS))
        .default(deadlineMs),
    );
}

/**
 * Adds the `connectionOptions` and `--database`. Commands without this flag refuse a URL that names
 * a database. There is no environment variable, because those commands would ignore it.
 */
export function databaseOptions(
  command: Command,
  limits: string,
  deadlineMs: number,
  text?: string,
): Command {
  return connectionOptions(command, limits, deadlineMs).addOption(databaseOption(text));
}

/**
 * Expands the URL into individual options. `--url` has the precedence of a flag and `BALSA_URL`
 * that of an environment variable. Flags override variables, and two values with the same
 * precedence must agree.
 */
function applyUrl(command: Command): void {
  const url: string | undefined = command.getOptionValue("url");
  if (url === undefined) return;
  const source = command.getOptionValueSource("url") === "env" ? "env" : "cli";
  const name = source === "env" ? "BALSA_URL" : "--url";
  const conflict = (other: string | undefined) => {
    return new CliError(EXIT.usage, `${name} and ${other} differ: remove one of them`);
  };
  const { tls, token, ...options } = toConnectOptions(url);
  // Validate everything except the TLS options, because flags may still supply the missing values.
  resolveConnectOptions(options);
  const { discover, connectTimeoutMs, silenceMs, limits, database } = options;
  if (!isMain(database) && !command.options.some(({ long }) => long === "--database")) {
    const message = `this command cannot be limited to the database "${database}": remove the path from ${name}`;
    throw new CliError(EXIT.usage, message);
  }
  const parts: { readonly [option: string]: unknown } = {
    ...options,
    tlsCa: tls?.ca,
    tlsCert: tls?.cert,
    tlsKey: tls?.key,
  };
  for (const option of command.options) {
    const key = option.attributeName();
    const [value, other] = [parts[key], command.getOptionValueSource(key)];
    if (value === undefined || (other === "cli" && source === "env")) continue;
    if (other === source && String(value) !== String(command.getOptionValue(key))) {
      throw conflict(source === "env" ? option.envVar : option.long);
    }
    command.setOptionValueWithSource(key, value, source);
  }
  const isOtherToken = token !== undefined && (process.env["BALSA_TOKEN"] || token) !== token;
  if (isOtherToken && source === "env") throw conflict("BALSA_TOKEN");
  command.setOptionValue("fromUrl", { token, discover, connectTimeoutMs, silenceMs, limits });
}

/**
 * Reconstructs the connection flags for a suggested command, each with a leading space. A URL that
 * contains a token is replaced by the placeholder `URL`.
 */
export function connectionFlags(
  command: Command,
  flags = /^--(context|url|endpoints|database|tls-|deadline-ms)/,
): string {
  const given = command.parent?.args.map((word) => word.split("=")[0]) ?? [];
  const hasToken = command.opts<ConnectionOptions>().fromUrl?.token !== undefined;
  return command.options
    .filter(({ long = "" }) => flags.test(long) && given.includes(long))
    .map((option) => {
      const value = command.getOptionValue(option.attributeName());
      if (option.isBoolean()) return ` ${option.long}`;
      const text =
        option.long === "--extension" ? value.map(formatExtension).join(":") : `${value}`;
      return ` ${option.long} ${option.long === "--url" && hasToken ? "URL" : shellWord(text)}`;
    })
    .join("");
}

/** Converts flags to client options. Only `--deadline-ms` limits an administrator's write. */
export function clientOptions(options: ConnectionOptions): ClusterConnection {
  const { endpoints, database, deadlineMs, fromUrl } = options;
  return { ...fromUrl, endpoints, database, deadlineMs, longRunning: true, ...securityOf(options) };
}

/**
 * Returns the TLS options and token. There is no token flag, because other local users can read
 * command lines.
 */
export function securityOf(options: ConnectionOptions): SecurityOptions {
  const { tls } = tlsOf(options);
  // A cluster without TLS needs no credentials.
  const variable =
    tls === undefined || options.usesCertificate ? undefined : process.env["BALSA_TOKEN"];
  return { tls, token: options.fromUrl?.token ?? variable };
}

export async function withAdmin<T>(
  options: ConnectionOptions,
  run: (admin: ClusterAdmin) => Promise<T>,
): Promise<T> {
  return askAdmin(clientOptions(options), run);
}

export async function withDatabase<T>(
  options: ConnectionOptions,
  run: (db: Database) => Promise<T>,
): Promise<T> {
  return askDatabase(clientOptions(options), run);
}

/** Like `withDatabase`, but if the cluster is a shard, `db.databases` covers all shards. */
export function withDatabases<T>(
  options: ConnectionOptions,
  run: (db: Database) => Promise<T>,
): Promise<T> {
  return withDatabase(options, async (db) => {
    if (!(await Databases.isOneShard(db.databases))) return run(db);
    const { connectShards } = await import("../toolkit/shards/connect-shards.ts");
    return askDatabase(clientOptions(options), run, connectShards);
  });
}
