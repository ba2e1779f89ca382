/**
 * `balsa serve`: runs one node in this process until a signal stops it. The node is assembled in
 * `server/serve-node.ts`.
 */

import { join, resolve } from "node:path";
import { setFlagsFromString } from "node:v8";
import type { Command } from "commander";
import { noteNodeInProcess } from "../../client/call/lease-witness.ts";
import { LogMissingError } from "../../log/errors.ts";
import { NODE_OPTIONS, type NodeOption, OPTION_LIST } from "../../model/node-options.ts";
import { failLocally } from "../../model/operator.ts";
import { foundOnce } from "../../server/founding.ts";
import { LogWriter } from "../../server/logging/log-writer.ts";
import { openLogger } from "../../server/logging/logger.ts";
import { checkNetwork } from "../../server/network-config.ts";
import { parseVariable, type ServeOptions, toNodeOptions } from "../../server/node-settings.ts";
import { serveNode } from "../../server/serve-node.ts";
import { prepareDirectory } from "../../server/start-checks.ts";
import { linesOf } from "../../std/terminal-text.ts";
import { withResolvers } from "../../std/with-resolvers.ts";
import { nodeFlag, tlsOf } from "../options.ts";
import { CliError, EXIT, type ExitCode, type Finish, type Output, PROGRAM } from "../result.ts";
import { onInputEnd, onStopSignals } from "../shutdown.ts";

const FLAGS = OPTION_LIST.filter(({ long }) => long !== null);

export function define(command: Command, output: Output, finish: Finish): void {
  for (const { name, type, default: value } of FLAGS)
    command.addOption(type.kind === "choice" ? nodeFlag(name).default(value) : nodeFlag(name));
  command.addHelpText("after", HELP_END);
  command.action(async () => finish(await serve(completeOptions(command, output), output)));
}

const DEVELOPMENT = { id: 1, dir: join("balsa-data", "single"), listen: "127.0.0.1:4001" };
/** Shows that the development node has founded its cluster, even if its directory is lost. */
const FOUNDED_FILE = `${DEVELOPMENT.dir}.founded`;

interface CompleteOptions extends ServeOptions {
  readonly isDevelopment?: true;
}

const HELP_END = `
Without any configuration, it starts a single development node on ${DEVELOPMENT.listen}, with its data in ${DEVELOPMENT.dir}.
If any option other than those for logging and procedures is set, it requires --id, --dir, --listen, and --peers or --join.
Such a node only joins its peers if its directory is empty. For a new cluster, run balsa found once.`;

/**
 * Fills in the development defaults, but only if the node has no configuration at all. A node that
 * has lost part of its configuration must not use another directory.
 *
 * @throws CliError that lists all missing options
 */
export function completeOptions(command: Command, output: Pick<Output, "err">): CompleteOptions {
  const values = FLAGS.map((option) => ({ option, ...readOption(command, option) }));
  const set = values.filter(({ value }) => value !== undefined);
  const options = Object.fromEntries(
    set.map(({ option, value }) => [option.name, value]),
  ) as ServeOptions;
  const given = set.flatMap(({ option, source }) => (option.isNeutral ? [] : (source ?? [])));
  if (given.length === 0) {
    const { id, dir, listen } = DEVELOPMENT;
    output.err([
      `starting a single development node, without replication or TLS; its data is in ${resolve(dir)}\n`,
      `connect to balsa://${listen}, or run: ${PROGRAM} shell\n`,
    ]);
    return { ...options, ...DEVELOPMENT, peers: new Map([[id, listen]]), isDevelopment: true };
  }
  const { id, dir, listen, peers } = options;
  const needed = { "--id": id, "--dir": dir, "--listen": listen, "--peers": peers ?? options.join };
  const missing = Object.entries(needed).flatMap(([flag, value]) => (value ? [] : [flag]));
  if (missing.length === 0) return options;
  const message =
    `${missing.join(", ")} ${missing.length === 1 ? "is" : "are"} missing. Because ${given[0]} is set, there are no defaults: ` +
    "a node needs --id, --dir, --listen, and either --peers with the members of its cluster " +
    "(such as 1=127.0.0.1:4001), or --join to be added to a running cluster.\n" +
    `For a development node with a different port or directory, run: ${PROGRAM} cluster --nodes 1 --port PORT --dir DIR`;
  throw new CliError(EXIT.usage, linesOf(message));
}

/** Returns an option's value, and the flag or variable that has set it, if any. */
function readOption(
  command: Command,
  option: NodeOption,
): { value: unknown; source: string | null } {
  const { type, long, variable } = option;
  const key = command.options.find((flag) => flag.long === long)?.attributeName() ?? "";
  const [value, from] = [command.getOptionValue(key), command.getOptionValueSource(key)];
  if (from === undefined && type.kind === "boolean" && variable !== null) {
    const isSet = parseVariable(option, process.env[variable] ?? "") === true;
    return { value: isSet || undefined, source: variable };
  }
  return { value, source: from === "default" ? null : from === "env" ? variable : long };
}

/** How long to wait for the last log lines to be written. */
const FLUSH_MS_MAX = 1_000;

/**
 * Runs the node until a signal or a fatal error stops it.
 * @throws BalsaError or CliError if it cannot start
 */
async function serve(
  { isDevelopment, ...options }: CompleteOptions,
  output: Output,
): Promise<ExitCode> {
  const { listen, advertise, allowedHosts, insecure = false } = options;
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
  const node = toNodeOptions(options);
  prepareDirectory(options.dir);
  const recordFounding = isDevelopment && foundOnce([options.dir], FOUNDED_FILE);
  const writer = new LogWriter(2);
  const {
    logLevel: level = NODE_OPTIONS.logLevel.default,
    logFormat: format = NODE_OPTIONS.logFormat.default,
  } = options;
  const logger = openLogger({ level, format, base: { node: options.id } }, writer);
  // Resolves with the first reason to shut down: a fatal error in the node, or the name of a
  // signal.
  const shutdown = withResolvers<Error | string>();
  const unsubscribe = onStopSignals(shutdown.resolve, () => void abandon(writer));
  const forgetNode = noteNodeInProcess();
  try {
    const served = await serveNode(node, network, logger).catch(failLocally);
    try {
      recordFounding?.();
    } catch (error) {
      shutdown.resolve(error as Error);
    }
    // Not earlier, because Node cannot use its precompiled built-in modules once a flag has
    // changed.
    keepHeapSmall();
    served.node.onHalt = (error) => {
      // Keep running if the log is missing: a supervisor would restart the node on an empty mount
      // point, where it would join again as if its disk were lost.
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
