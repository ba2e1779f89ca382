/**
 * `balsa serve`: runs one node in this process until a signal stops it. The node is assembled in
 * `server/serve-node.ts`.
 */

import { join, resolve } from "node:path";
import { setFlagsFromString } from "node:v8";
import { Command, Option } from "commander";
import { noteNodeInProcess } from "../../client/call/lease-witness.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { LogMissingError } from "../../log/errors.ts";
import { variableWarnings } from "../../model/environment-names.ts";
import type { ExtensionOptions } from "../../model/extension.ts";
import { DEFAULT_LIMITS, LIMITS_MAX, type Limits } from "../../model/limits.ts";
import type { NodeOptions } from "../../node/config.ts";
import { LogWriter } from "../../server/logging/log-writer.ts";
import {
  LOG_FORMATS,
  type LogFormat,
  type LogLevel,
  openLogger,
} from "../../server/logging/logger.ts";
import { checkNodeOptions } from "../../server/open-node.ts";
import { checkNetwork, serveNode } from "../../server/serve-node.ts";
import { linesOf } from "../../std/terminal-text.ts";
import { withResolvers } from "../../std/with-resolvers.ts";
import {
  acceptOption,
  archiveKeyOption,
  archiveOption,
  autoVacuumOption,
  DAY_MS,
  extensionOption,
  logLevelOption,
  MIB,
  parseHostPort,
  parseId,
  parseInteger,
  parsePeers,
  proceduresOption,
  type TlsFlags,
  tlsOf,
  tlsOptions,
} from "../options.ts";
import {
  CliError,
  EXIT,
  type ExitCode,
  type Finish,
  failLocally,
  type Output,
  PROGRAM,
} from "../result.ts";
import { onInputEnd, onStopSignals } from "../shutdown.ts";
import { prepareDirectory, storedIdentity } from "../start-checks.ts";

type IntegerOption = readonly [what: string, byDefault: number, min: number, max: number];
type Tuning = { readonly [name in keyof NodeOptions]?: IntegerOption };

/**
 * Numeric options, named as in `NodeOptions`, each with its description, default, minimum and
 * maximum.
 */
const TIMES = {
  heartbeatMs: ["interval between the leader's heartbeats", 200, 10, 10_000],
  electionMs: ["time without a leader before an election", 500, 30, 600_000],
  readDeadlineMs: ["execution time limit for a read", 10_000, 1, DAY_MS],
  writeDeadlineMs: ["execution time limit for a write", 30_000, 1, DAY_MS],
  procedureDeadlineMs: ["execution time limit for a procedure call", 2_000, 1, DAY_MS],
  transactionIdleMs: ["maximum idle time between requests in a transaction", 30_000, 1, DAY_MS],
  transactionTotalMs: ["time limit for a transaction, per MiB sent", 120_000, 1, DAY_MS],
  snapshotMsMax: [
    "maximum time a streamed read may pin the WAL or delay other reads",
    60_000,
    100,
    DAY_MS,
  ],
  scrubIntervalMs: [
    "interval between checks of the stored log; 0 disables them",
    3_600_000,
    0,
    DAY_MS,
  ],
  archiveIntervalMs: ["maximum delay before a write is archived", 10_000, 100, DAY_MS],
} satisfies Tuning;

const RESOURCES = {
  readersMin: ["minimum number of reader processes", 1, 1, 64],
  readersMax: ["maximum number of reader processes", 4, 1, 64],
  snapshotBytesMax: ["WAL size at which long reads are cancelled", 256 * MIB, MIB, 2 ** 40],
  logTailEntries: ["log entries kept for nodes that were offline", 100_000, 1, 10_000_000],
  logTailBytes: [
    "maximum total size of the log entries kept for offline nodes",
    64 * MIB,
    4096,
    2 ** 40,
  ],
  logHoldBytes: ["maximum log bytes kept for slow followers", 1024 * MIB, 4096, 2 ** 40],
  minFreeBytes: ["free disk space below which writes are rejected", 64 * MIB, 0, 2 ** 40],
  archiveKeepDays: ["days of history to keep in the archive; 0 keeps everything", 0, 0, 36_500],
  archiveHoldBytes: ["maximum log bytes kept until they are archived", 4096 * MIB, 4096, 2 ** 40],
} satisfies Tuning;

const LIMITS: { readonly [name in keyof Limits]: string } = {
  requestBytes: "total size of a request's statements and parameters, in bytes",
  transactionBytes: "total size of a transaction's writes, in bytes; less on a small machine",
  valueBytes: "size of a text or blob value, in bytes",
  statementBytes: "size of the SQL text of a statement, or of a script in one request, in bytes",
  statements: "statements in one request",
  parameters: "parameters in one statement",
  resultBytes: "size of the rows returned by a write, in bytes",
  pendingWrites: "pending writes on this node",
  pendingReads: "pending reads on this node",
  pendingBytes: "size of the pending writes on this node, in bytes; also applies to reads",
  memoryBytes: "memory used by each process that executes requests",
};

/**
 * The options as parsed by commander. Numeric options have the same names as in `NodeOptions` and
 * `Limits`.
 */
interface ServeOptions
  extends Partial<Record<keyof typeof TIMES | keyof typeof RESOURCES, number>>,
    TlsFlags,
    Pick<
      NodeOptions,
      "id" | "dir" | "archive" | "autoVacuum" | "acceptChangedFile" | "engineVersion"
    > {
  readonly listen: string;
  /** Not required with `join`. */
  readonly peers?: ReadonlyMap<number, string>;
  readonly join?: boolean;
  readonly joinIfEmpty?: boolean;
  readonly advertise?: string;
  readonly insecure?: boolean;
  readonly allowedHosts?: readonly string[];
  readonly untilEof?: boolean;
  readonly logLevel: LogLevel;
  readonly logFormat: LogFormat;
  readonly extension?: readonly ExtensionOptions[];
  readonly archiveKey?: string;
  readonly procedures?: string;
  readonly watchProcedures?: boolean;
  readonly readLease?: "on" | "off";
  readonly statementStatistics?: "on" | "off";
}

export function define(command: Command, output: Output, finish: Finish): void {
  addOptions(command).addHelpText("after", HELP_END);
  command.action(async () => finish(await serve(completeOptions(command, output), output)));
}

/** Checks that a node would start with these environment variables. @throws CliError, BalsaError */
export function checkSettings(variables: { readonly [name: string]: string }): void {
  const { options } = addOptions(new Command());
  const given = Object.entries(variables).flatMap(([name, text]) => {
    if (!/^balsa/i.test(name)) return [];
    const option = options.find(({ envVar }) => envVar === name);
    if (option === undefined) {
      const unknown = `${name} is not among the variables in balsa serve --help`;
      throw new CliError(EXIT.usage, variableWarnings({ [name]: text })[0] ?? unknown);
    }
    try {
      return [[option.attributeName(), option.parseArg?.(text, undefined) ?? text]];
    } catch (error) {
      throw new CliError(EXIT.usage, `${name} is invalid. ${(error as Error).message}`);
    }
  });
  const node = nodeOptions({ ...DEVELOPMENT, join: true, ...Object.fromEntries(given) });
  checkNodeOptions({ ...node, advertise: DEVELOPMENT.listen });
}

const SWITCHES = [
  [
    "--read-lease",
    "let the leader answer linearizable reads alone, relying on clocks",
    "BALSA_READ_LEASE",
  ],
  [
    "--statement-statistics",
    "measure each statement, for balsa statements",
    "BALSA_STATEMENT_STATISTICS",
  ],
] as const;

function addOptions(command: Command): Command {
  const add = (
    flags: string,
    what: string,
    variable: string,
    parse?: (text: string) => unknown,
  ) => {
    const option = new Option(flags, what).env(variable);
    if (parse !== undefined) option.argParser(parse);
    command.addOption(option);
    return option;
  };
  add("--id <id>", "id of this node, 1 or greater", "BALSA_ID", parseId);
  add("--dir <dir>", "data directory; created if missing", "BALSA_DIR");
  add("--listen <host:port>", "address to listen on", "BALSA_LISTEN", parseHostPort);
  const peers = "all initial members of a new cluster: 1=HOST:PORT,2=HOST:PORT,…";
  add("--peers <list>", peers, "BALSA_PEERS", parsePeers);
  command.option("--join", "instead of --peers: wait for balsa member add");
  command.option(
    "--join-if-empty",
    "join the --peers, unless import or restore has filled the directory for a new cluster (env: BALSA_JOIN_IF_EMPTY=1)",
  );
  const advertise =
    "address for clients and other nodes (default: --listen, or this node's entry in --peers)";
  add("--advertise <host:port>", advertise, "BALSA_ADVERTISE", parseHostPort);
  const hosts = "additional host names that HTTP clients may use without TLS: NAME,.DOMAIN,…";
  add("--allowed-hosts <list>", hosts, "BALSA_ALLOWED_HOSTS", (text) =>
    text.trim().split(/\s*,\s*/),
  );
  for (const [flag, what, variable] of SWITCHES)
    add(`${flag} <state>`, `${what} (default: on)`, variable).choices(["on", "off"]);
  command.addOption(archiveOption()).addOption(archiveKeyOption());
  for (const option of tlsOptions()) command.addOption(option);
  command
    .option(
      "--insecure",
      "accept connections without TLS, even from other machines (env: BALSA_INSECURE=1)",
    )
    .option("--until-eof", "stop when standard input closes, for example when the parent exits")
    .addOption(extensionOption())
    .addOption(proceduresOption())
    .option("--watch-procedures", "reload the procedures when their files change, for development")
    .addOption(autoVacuumOption())
    .addOption(acceptOption())
    .addOption(logLevelOption())
    .addOption(new Option("--engine-version <text>", "for testing upgrades").hideHelp());
  command.addOption(
    new Option("--log-format <format>", "auto: text on a terminal, otherwise json")
      .env("BALSA_LOG_FORMAT")
      .choices(LOG_FORMATS)
      .default("auto"),
  );
  const addInteger = (group: string, name: string, [what, shown, min, max]: IntegerOption) => {
    const flag = name.replaceAll(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`);
    const unit = /(ms|bytes)(-max)?$/.exec(flag)?.[1] ?? "n";
    const variable = `BALSA_${flag.replaceAll("-", "_").toUpperCase()}`;
    const text = `${what} (default: ${shown})`;
    add(`--${flag} <${unit}>`, text, variable, parseInteger(min, max)).helpGroup(group);
  };
  const check = "hours between content checks across all nodes; 0 disables them (default: 24)";
  add("--content-check-hours <n>", check, "BALSA_CONTENT_CHECK_HOURS", Number).helpGroup("Times:");
  const keep = "hours within which a write leaves the log's files; 0 sets no limit (default: 0)";
  add("--log-keep-hours <n>", keep, "BALSA_LOG_KEEP_HOURS", Number).helpGroup("Times:");
  for (const [name, time] of Object.entries(TIMES)) addInteger("Times:", name, time);
  for (const [name, size] of Object.entries(RESOURCES)) addInteger("Resources:", name, size);
  for (const [key, what] of Object.entries(LIMITS)) {
    const name = key as keyof Limits;
    const max = LIMITS_MAX[name] ?? 2 ** 40;
    addInteger("Request limits:", limitOption(name), [what, DEFAULT_LIMITS[name], 1, max]);
  }
  return command;
}

const DEVELOPMENT = { id: 1, dir: join("balsa-data", "single"), listen: "127.0.0.1:4001" };
/** Options that do not affect the node's identity. */
const NEUTRAL: ReadonlySet<string> = new Set([
  "logLevel",
  "logFormat",
  "untilEof",
  "procedures",
  "watchProcedures",
]);

const HELP_END = `
Without any configuration, it starts a single development node on ${DEVELOPMENT.listen}, with its data in ${DEVELOPMENT.dir}.
If any option other than those for logging and procedures is set, it requires --id, --dir, --listen, and --peers or --join.`;

/**
 * Fills in the development defaults, but only if the node has no configuration at all. A node that
 * has lost part of its configuration must not form a new cluster.
 *
 * @throws CliError that lists all missing options
 */
export function completeOptions(command: Command, output: Pick<Output, "err">): ServeOptions {
  const options = command.opts<ServeOptions>();
  const given = command.options.flatMap((option) => {
    const name = option.attributeName();
    const source = NEUTRAL.has(name) ? undefined : command.getOptionValueSource(name);
    return source === undefined ? [] : [source === "env" ? option.envVar : option.long];
  });
  if (isEnvTrue("BALSA_INSECURE")) given.push("BALSA_INSECURE");
  if (given.length === 0) {
    const { id, dir, listen } = DEVELOPMENT;
    output.err([
      `starting a single development node, without replication or TLS; its data is in ${resolve(dir)}\n`,
      `connect to balsa://${listen}, or run: ${PROGRAM} shell\n`,
    ]);
    return { ...options, ...DEVELOPMENT, peers: new Map([[id, listen]]) };
  }
  const { id, dir, listen, peers } = options;
  const needed = { "--id": id, "--dir": dir, "--listen": listen, "--peers": peers ?? options.join };
  const missing = Object.entries(needed).flatMap(([flag, value]) => (value ? [] : [flag]));
  if (missing.length === 0) return options;
  const message =
    `${missing.join(", ")} ${missing.length === 1 ? "is" : "are"} missing. Because ${given[0]} is set, there are no defaults: ` +
    "a node needs --id, --dir, --listen, and either --peers with the initial members of a new cluster " +
    "(such as 1=127.0.0.1:4001), or --join to be added to a running cluster.\n" +
    `For a development node with a different port or directory, run: ${PROGRAM} cluster --nodes 1 --port PORT --dir DIR`;
  throw new CliError(EXIT.usage, linesOf(message));
}

/** Returns the option name for a limit: `requestBytes` becomes `maxRequestBytes`. */
function limitOption(name: string): string {
  return `max${name.charAt(0).toUpperCase()}${name.slice(1)}`;
}

/** How long to wait for the last log lines to be written. */
const FLUSH_MS_MAX = 1_000;

/**
 * Runs the node until a signal or a fatal error stops it.
 * @throws BalsaError or CliError if it cannot start
 */
async function serve(options: ServeOptions, output: Output): Promise<ExitCode> {
  const insecure = options.insecure ?? isEnvTrue("BALSA_INSECURE");
  const { listen, advertise, allowedHosts } = options;
  const listed = options.peers?.get(options.id);
  if (options.peers !== undefined && listed === undefined && options.join !== true) {
    const message = `node ${options.id} is not in --peers: add ${options.id}=HOST:PORT to the list`;
    throw new CliError(EXIT.usage, message);
  }
  const network = checkNetwork({
    listen,
    advertise,
    listed,
    insecure,
    allowedHosts,
    ...tlsOf(options),
  });
  const node = nodeOptions(options);
  prepareDirectory(options.dir);
  const writer = new LogWriter(2);
  const { logLevel: level, logFormat: format } = options;
  const logger = openLogger({ level, format, base: { node: options.id } }, writer);
  // Resolves with the first reason to shut down: a fatal error in the node, or the name of a
  // signal.
  const shutdown = withResolvers<Error | string>();
  const unsubscribe = onStopSignals(shutdown.resolve, () => void abandon(writer));
  const forgetNode = noteNodeInProcess();
  try {
    const served = await serveNode(node, network, logger).catch(failLocally);
    // Not earlier, because Node cannot use its precompiled built-in modules once a flag has
    // changed.
    keepHeapSmall();
    served.node.onHalt = (error) => {
      // Keep running if the log is missing: a supervisor would restart the node on an empty mount
      // point, where a single node would form a new cluster.
      if (!(error instanceof LogMissingError)) shutdown.resolve(error);
    };
    if (options.untilEof === true) onInputEnd(shutdown.resolve);
    const why = await shutdown.promise;
    if (why instanceof Error) {
      logger.error({ error: why.message }, "the node has halted");
      output.error(`node ${options.id} has halted: ${why.message}`);
    } else {
      logger.info({ why }, "stopping");
    }
    await served.stop();
    return why instanceof Error ? EXIT.failed : EXIT.ok;
  } finally {
    forgetNode();
    unsubscribe();
    if (!(await writer.flush(FLUSH_MS_MAX))) killProcess();
  }
}

/**
 * Triggers garbage collection whenever the heap has doubled. V8's default lets it grow several
 * times over under heavy load, while more frequent collections would cost throughput.
 */
function keepHeapSmall(): void {
  setFlagsFromString("--heap-growing-percent=100");
}

function isEnvTrue(variable: string): boolean {
  return ["1", "true", "yes"].includes((process.env[variable] ?? "").toLowerCase());
}

function nodeOptions(options: ServeOptions): Omit<NodeOptions, "advertise"> {
  const given = options as unknown as { readonly [name: string]: unknown };
  /** Copies only the options that are set, so that the node applies its own defaults. */
  const pick = (names: readonly string[], optionOf = (name: string) => name) =>
    Object.fromEntries(
      names.flatMap((name) => {
        const value = given[optionOf(name)];
        return value === undefined ? [] : [[name, value]];
      }),
    );
  const others = [
    "archive",
    "archiveKey",
    "autoVacuum",
    "acceptChangedFile",
    "contentCheckHours",
    "logKeepHours",
    "engineVersion",
    "procedures",
    "watchProcedures",
  ];
  const joinsIfEmpty = options.joinIfEmpty ?? isEnvTrue("BALSA_JOIN_IF_EMPTY");
  return {
    id: options.id,
    dir: options.dir,
    peers: options.peers ?? new Map(),
    join: options.join === true || (joinsIfEmpty && !storedIdentity(options.dir)?.seed),
    readLease: options.readLease !== "off",
    statementStatistics: options.statementStatistics !== "off",
    extensions: readExtensions(options.extension ?? []),
    limits: pick(Object.keys(LIMITS), limitOption),
    ...pick([...Object.keys(TIMES), ...Object.keys(RESOURCES), ...others]),
  };
}

/** Exit status after a second signal, which by shell convention means Ctrl-C. */
const ABANDONED = 130;

/** Exits without waiting for the node to stop. */
async function abandon(writer: LogWriter): Promise<void> {
  if (await writer.flush(FLUSH_MS_MAX)) process.exit(ABANDONED);
  killProcess();
}

/**
 * Kills the process. `process.exit` would wait for a thread that is blocked writing to a full pipe.
 */
function killProcess(): void {
  process.kill(process.pid, "SIGKILL");
}
