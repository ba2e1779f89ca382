/** `balsa serve`: runs one node in this process until a signal stops it. `server/serve-node.ts` has the node itself. */

import { join, resolve } from "node:path";
import { setFlagsFromString } from "node:v8";
import { type Command, Option } from "commander";
import { readExtensions } from "../../engine/extension/extension-files.ts";
import { LogMissingError } from "../../log/errors.ts";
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
import { checkNetwork, serveNode } from "../../server/serve-node.ts";
import {
  acceptOption,
  autoVacuumOption,
  DAY_MS,
  extensionOption,
  logLevelOption,
  MIB,
  parseHostPort,
  parseId,
  parsePeers,
  parseWhole,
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
import { prepareDirectory } from "../start-checks.ts";

type WholeNumber = readonly [what: string, byDefault: number, min: number, max: number];
type Tuning = { readonly [name in keyof NodeOptions]?: WholeNumber };

/** Options of the same name in `NodeOptions`: what they are, default, least and most. */
const TIMES = {
  heartbeatMs: ["interval between the leader's heartbeats", 100, 10, 10_000],
  electionMs: ["time without a leader before an election", 500, 30, 600_000],
  readDeadlineMs: ["execution time limit of a read", 10_000, 1, DAY_MS],
  writeDeadlineMs: ["execution time limit of a write", 30_000, 1, DAY_MS],
  transactionIdleMs: ["time limit between two requests of a transaction", 30_000, 1, DAY_MS],
  transactionTotalMs: ["time limit of a transaction", 120_000, 1, DAY_MS],
  snapshotMsMax: [
    "time for which a streamed read may hold up the WAL or other reads",
    60_000,
    100,
    DAY_MS,
  ],
  scrubIntervalMs: ["interval of checks of the stored log; 0: never", 3_600_000, 0, DAY_MS],
  archiveIntervalMs: ["longest time until a write is archived", 10_000, 100, DAY_MS],
} satisfies Tuning;

const RESOURCES = {
  readersMin: ["least reader processes", 1, 1, 64],
  readersMax: ["most reader processes", 4, 1, 64],
  snapshotBytesMax: ["WAL size from which long reads are ended", 256 * MIB, MIB, 2 ** 40],
  logTailEntries: ["log entries kept for nodes that were offline", 100_000, 1, 10_000_000],
  logTailBytes: ["most bytes of these entries", 64 * MIB, 4096, 2 ** 40],
  logHoldBytes: ["most log bytes kept for slow followers", 1024 * MIB, 4096, 2 ** 40],
  minFreeBytes: ["free disk space that new data must leave", 64 * MIB, 0, 2 ** 40],
  archiveKeepDays: ["days of which the archive keeps every moment; 0: all", 0, 0, 36_500],
  archiveHoldBytes: ["most log bytes kept until they are archived", 4096 * MIB, 4096, 2 ** 40],
} satisfies Tuning;

const LIMITS: { readonly [name in keyof Limits]: string } = {
  requestBytes: "bytes of a request's statements and parameters",
  valueBytes: "bytes of one text or blob",
  statementBytes: "bytes of one statement or script",
  statements: "statements in one batch or script",
  parameters: "parameters of one statement",
  resultBytes: "bytes of rows that a write returns",
  pendingWrites: "writes that wait on this node",
  pendingReads: "reads that wait on this node",
  pendingBytes: "bytes of the writes, and of the reads, that wait on this node",
  memoryBytes: "memory of a process that executes requests",
};

/** Options as commander returns them: those with a number in `NodeOptions` and `Limits` by their names. */
interface ServeOptions
  extends Partial<Record<keyof typeof TIMES | keyof typeof RESOURCES, number>>,
    TlsFlags,
    Pick<
      NodeOptions,
      "id" | "dir" | "archive" | "autoVacuum" | "acceptChangedFile" | "engineVersion"
    > {
  readonly listen: string;
  /** Not needed with `join`. */
  readonly peers?: ReadonlyMap<number, string>;
  readonly join?: boolean;
  readonly advertise?: string;
  readonly insecure?: boolean;
  readonly allowedHosts?: readonly string[];
  readonly untilEof?: boolean;
  readonly logLevel: LogLevel;
  readonly logFormat: LogFormat;
  readonly extension?: readonly ExtensionOptions[];
}

export function define(command: Command, output: Output, finish: Finish): void {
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
  add("--id <id>", "id of this node, from 1", "BALSA_ID", parseId);
  add("--dir <dir>", "data directory; created if missing", "BALSA_DIR");
  add("--listen <host:port>", "address to listen on", "BALSA_LISTEN", parseHostPort);
  const peers = "all first members of a new cluster: 1=HOST:PORT,2=HOST:PORT,…";
  add("--peers <list>", peers, "BALSA_PEERS", parsePeers);
  command.option("--join", "instead of --peers: wait for balsa member add");
  const advertise =
    "address for clients and other nodes (default: --listen, or this node's entry in --peers)";
  add("--advertise <host:port>", advertise, "BALSA_ADVERTISE", parseHostPort);
  const hosts =
    "more names by which HTTP clients without TLS may address this node: NAME,.DOMAIN,…";
  add("--allowed-hosts <list>", hosts, "BALSA_ALLOWED_HOSTS", (text) =>
    text.trim().split(/\s*,\s*/),
  );
  const archive =
    "back the cluster up to this place continuously: file:///DIR or s3://BUCKET/PREFIX";
  add("--archive <url>", archive, "BALSA_ARCHIVE");
  for (const option of tlsOptions()) command.addOption(option);
  command
    .option(
      "--insecure",
      "accept connections without TLS, also from other machines (env: BALSA_INSECURE=1)",
    )
    .option("--until-eof", "stop at the end of standard input, for example when the parent exits")
    .addOption(extensionOption())
    .addOption(autoVacuumOption())
    .addOption(acceptOption())
    .addOption(logLevelOption())
    .addOption(new Option("--engine-version <text>", "for tests of upgrades").hideHelp());
  command.addOption(
    new Option("--log-format <format>", "auto: text on a terminal, else json")
      .env("BALSA_LOG_FORMAT")
      .choices(LOG_FORMATS)
      .default("auto"),
  );
  const addWhole = (group: string, name: string, [what, shown, min, max]: WholeNumber) => {
    const flag = name.replaceAll(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`);
    const unit = /(ms|bytes)(-max)?$/.exec(flag)?.[1] ?? "n";
    const variable = `BALSA_${flag.replaceAll("-", "_").toUpperCase()}`;
    const text = `${what} (default: ${shown})`;
    add(`--${flag} <${unit}>`, text, variable, parseWhole(min, max)).helpGroup(group);
  };
  const check = "hours between comparisons of all nodes' content; 0: never (default: 24)";
  add("--content-check-hours <n>", check, "BALSA_CONTENT_CHECK_HOURS", Number).helpGroup("Times:");
  for (const [name, time] of Object.entries(TIMES)) addWhole("Times:", name, time);
  for (const [name, size] of Object.entries(RESOURCES)) addWhole("Resources:", name, size);
  for (const [key, what] of Object.entries(LIMITS)) {
    const name = key as keyof Limits;
    const max = LIMITS_MAX[name] ?? 2 ** 40;
    addWhole("Limits of requests:", limitOption(name), [what, DEFAULT_LIMITS[name], 1, max]);
  }
  command.addHelpText("after", HELP_END);
  command.action(async () => finish(await serve(completeOptions(command, output), output)));
}

const DEVELOPMENT = { id: 1, dir: join("balsa-data", "single"), listen: "127.0.0.1:4001" };
/** Options that say nothing about which node this is. */
const NEUTRAL: ReadonlySet<string> = new Set(["logLevel", "logFormat", "untilEof"]);

const HELP_END = `
Without options and variables, it starts a single development node on ${DEVELOPMENT.listen}, with its data in ${DEVELOPMENT.dir}.
With any other than those for its log, it needs --id, --dir, --listen, and --peers or --join.`;

/**
 * Defaults are for a node without any configuration: one that has lost a part of it must not become a new cluster.
 *
 * @throws CliError that names all missing options
 */
export function completeOptions(command: Command, output: Pick<Output, "err">): ServeOptions {
  const options = command.opts<ServeOptions>();
  const given = command.options.flatMap((option) => {
    const name = option.attributeName();
    const source = NEUTRAL.has(name) ? undefined : command.getOptionValueSource(name);
    return source === undefined ? [] : [source === "env" ? option.envVar : option.long];
  });
  if (isYes("BALSA_INSECURE")) given.push("BALSA_INSECURE");
  if (given.length === 0) {
    const { id, dir, listen } = DEVELOPMENT;
    output.err(
      `starting a single development node, without replication or TLS; its data is in ${resolve(dir)}\n` +
        `connect to balsa://${listen}, or run: ${PROGRAM} shell\n`,
    );
    return { ...options, ...DEVELOPMENT, peers: new Map([[id, listen]]) };
  }
  const { id, dir, listen, peers } = options;
  const needed = { "--id": id, "--dir": dir, "--listen": listen, "--peers": peers ?? options.join };
  const missing = Object.entries(needed).flatMap(([flag, value]) => (value ? [] : [flag]));
  if (missing.length === 0) return options;
  const message =
    `${missing.join(", ")} ${missing.length === 1 ? "is" : "are"} missing. Because ${given[0]} is set, there are no defaults: ` +
    "a node needs --id, --dir, --listen, and either --peers with the first members of a new cluster " +
    "(such as 1=127.0.0.1:4001), or --join to be added to a running cluster.\n" +
    `For a development node with another port or directory, run: ${PROGRAM} cluster --nodes 1 --port PORT --dir DIR`;
  throw new CliError(EXIT.usage, message);
}

/** `requestBytes` → `maxRequestBytes`. */
function limitOption(name: string): string {
  return `max${name.charAt(0).toUpperCase()}${name.slice(1)}`;
}

/** Time limit for writing the last log lines. */
const FLUSH_MS_MAX = 1_000;

/** Resolves when the node has stopped, by a signal or after a fatal error. @throws BalsaError, CliError */
async function serve(options: ServeOptions, output: Output): Promise<ExitCode> {
  const insecure = options.insecure ?? isYes("BALSA_INSECURE");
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
  keepHeapSmall();
  const writer = new LogWriter(2);
  const { logLevel: level, logFormat: format } = options;
  const logger = openLogger({ level, format, base: { node: options.id } }, writer);
  const ending = new Ending(writer);
  try {
    const served = await serveNode(node, network, logger).catch(failLocally);
    served.node.onHalt = (error) => {
      // A supervisor would restart the node on an empty mount point, where a single node forms a new cluster.
      if (!(error instanceof LogMissingError)) ending.end(error);
    };
    if (options.untilEof === true) onInputEnd((why) => ending.end(why));
    const why = await ending.promise;
    if (why instanceof Error) {
      logger.error({ error: why.message }, "the node has halted");
      output.error(`node ${options.id} has halted: ${why.message}`);
    } else {
      logger.info({ why }, "stopping");
    }
    await served.stop();
    return why instanceof Error ? EXIT.failed : EXIT.ok;
  } finally {
    ending.forget();
    if (!(await writer.flush(FLUSH_MS_MAX))) ending.endNow();
  }
}

/**
 * Collects garbage when the heap has doubled. V8's default lets it grow to a multiple under a flood of requests; more frequent
 * collections cost throughput.
 */
function keepHeapSmall(): void {
  setFlagsFromString("--heap-growing-percent=100");
}

function isYes(variable: string): boolean {
  return ["1", "true", "yes"].includes((process.env[variable] ?? "").toLowerCase());
}

function nodeOptions(options: ServeOptions): Omit<NodeOptions, "advertise"> {
  const given = options as unknown as { readonly [name: string]: unknown };
  /** Absent options must stay absent: the node has their defaults. */
  const pick = (names: readonly string[], optionOf = (name: string) => name) =>
    Object.fromEntries(
      names.flatMap((name) => {
        const value = given[optionOf(name)];
        return value === undefined ? [] : [[name, value]];
      }),
    );
  const others = [
    "archive",
    "autoVacuum",
    "acceptChangedFile",
    "contentCheckHours",
    "engineVersion",
  ];
  return {
    id: options.id,
    dir: options.dir,
    peers: options.peers ?? new Map(),
    join: options.join === true,
    extensions: readExtensions(options.extension ?? []),
    limits: pick(Object.keys(LIMITS), limitOption),
    ...pick([...Object.keys(TIMES), ...Object.keys(RESOURCES), ...others]),
  };
}

/** First reason for the process to end: the node's fatal error, or the name of a signal. */
class Ending {
  readonly promise: Promise<Error | string>;
  readonly forget: () => void;
  end: (why: Error | string) => void = () => {};

  constructor(writer: LogWriter) {
    this.promise = new Promise((resolve) => {
      this.end = resolve;
    });
    const abandon = async () => {
      if (await writer.flush(FLUSH_MS_MAX)) process.exit(ABANDONED);
      this.endNow();
    };
    this.forget = onStopSignals(
      (signal) => this.end(signal),
      () => void abandon(),
    );
  }

  /** `process.exit` would wait for a thread that is blocked by a write to a full pipe. */
  endNow(): void {
    process.kill(process.pid, "SIGKILL");
  }
}

/** Exit status after a second signal; shells use it for Ctrl-C. */
const ABANDONED = 130;
