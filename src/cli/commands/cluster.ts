/**
 * `balsa cluster`: runs a development cluster in the foreground, with each node as a child process.
 * It prints the nodes' logs and reports elections and exits. It also serves the web console, whose
 * buttons kill, pause, isolate and restart the nodes.
 */

import { join, relative, resolve } from "node:path";
import { type Command, Option } from "commander";
import { formatUrl } from "../../client/options/url.ts";
import type { DevelopmentConsole } from "../../console/development-console.ts";
import type { ExtensionOptions } from "../../model/extension.ts";
import { formatExtension } from "../../model/extension.ts";
import { NODE_OPTIONS } from "../../model/node-options.ts";
import { FIRST_ADMIN } from "../../model/users.ts";
import { type Address, formatAddress, parseAddress } from "../../rpc/addresses.ts";
import { foundOnce } from "../../server/founding.ts";
import { formatLogRecord, parseLogRecord, toNodeEvent } from "../../server/logging/log-line.ts";
import { type NodeProcess, serveCommand } from "../../server/node-process.ts";
import { checkFree, isInUse, prepareDirectory } from "../../server/start-checks.ts";
import { messageOf } from "../../std/error-message.ts";
import { shellCommand } from "../../std/shell-command.ts";
import { LinkedNode } from "../../testing/linked-node.ts";
import { Network } from "../../testing/network.ts";
import { certificateOf, tlsFlags, writeCertificates } from "../../tls/certificate-files.ts";
import { NodeFaults } from "../node-faults.ts";
import { nodeFlag, parseInteger } from "../options.ts";
import { CliError, EXIT, type ExitCode, type Finish, type Output, PROGRAM } from "../result.ts";
import { onStopSignals } from "../shutdown.ts";
import { formatTable } from "../table.ts";

interface ClusterOptions {
  readonly nodes: number;
  readonly dir: string;
  /** Port of the first node. The other nodes use consecutive ports. */
  readonly port: number;
  readonly foundedFile?: string;
  readonly listenHost: string;
  readonly insecure?: boolean;
  readonly logLevel: string;
  readonly extension?: readonly ExtensionOptions[];
  readonly procedures?: string;
  readonly archive?: string;
  readonly archiveKey?: string;
  readonly autoVacuum?: string;
  readonly acceptChangedFile?: boolean;
  readonly tls?: boolean;
  readonly console: boolean;
  readonly consolePort?: number;
}

const HOST = "127.0.0.1";
const ANY_HOST = "0.0.0.0";
const CONSOLE_PORT = 4000;
const CERTIFICATE_DAYS = 365;
/**
 * The default log level and its help text. Less is logged on a terminal, so that the node table
 * stays visible.
 */
const DEFAULT_LOG_LEVEL = [
  process.stderr.isTTY === true ? "warn" : "info",
  "warn on a terminal, otherwise info",
] as const;
/** How long to wait for the nodes to shut down cleanly. */
const STOP_MS_MAX = 10_000;

export function define(command: Command, output: Output, finish: Finish): void {
  command
    .description("start a development cluster on this machine, in the foreground; Ctrl-C stops it")
    .addOption(
      new Option("--nodes <n>", "number of nodes")
        .env("BALSA_NODES")
        .argParser(parseInteger(1, 9))
        .default(3),
    )
    .addOption(
      new Option("--dir <dir>", "directory for the data of all nodes; kept between runs")
        .env("BALSA_DIR")
        .default("balsa-data"),
    )
    .addOption(
      new Option("--port <port>", "port of the first node; the others use consecutive ports")
        .env("BALSA_PORT")
        .argParser(parseInteger(1, 65_527))
        .default(4001),
    )
    .addOption(
      new Option(
        "--listen-host <host>",
        "0.0.0.0 also accepts connections from outside a container",
      )
        .env("BALSA_LISTEN_HOST")
        .choices([HOST, ANY_HOST])
        .default(HOST),
    )
    .option("--insecure", "allow that, although any client then has full access")
    .addOption(
      new Option(
        "--console-port <port>",
        `port of the web console (default: ${CONSOLE_PORT}, or any free port if it is in use)`,
      )
        .env("BALSA_CONSOLE_PORT")
        .argParser(parseInteger(0, 65_535)),
    )
    .option(
      "--no-console",
      "connect the nodes directly, without the console's proxies; for measurements",
    )
    .option("--tls", "encrypt connections, with new certificates in DIR/certs")
    // The image keeps this file outside the volume, so that a container notices if that is lost.
    .addOption(new Option("--founded-file <file>").env("BALSA_FOUNDED_FILE").hideHelp())
    .addOption(nodeFlag("archive"))
    .addOption(nodeFlag("archiveKey"))
    .addOption(nodeFlag("extensions"))
    .addOption(nodeFlag("procedures"))
    .addOption(nodeFlag("autoVacuum"))
    .addOption(nodeFlag("acceptChangedFile"))
    .addOption(nodeFlag("logLevel").default(...DEFAULT_LOG_LEVEL))
    .action(async (options: ClusterOptions) => {
      // Use an absolute path, so that the printed commands work from any directory.
      finish(await runCluster({ ...options, dir: resolve(options.dir) }, output));
    });
}

async function runCluster(options: ClusterOptions, output: Output): Promise<ExitCode> {
  const ports = Array.from({ length: options.nodes }, (_, at) => options.port + at);
  const host = options.listenHost;
  if (host !== HOST) checkInsecure(options, output);
  for (const port of ports) {
    const advice = "stop the program that is using it, or choose other ports with --port";
    await checkFree({ host, port }, advice);
  }
  const consolePort = options.console ? await chooseConsolePort(options, ports) : null;
  const dirs = ports.map((_, at) => join(options.dir, `${at + 1}`));
  for (const dir of dirs) prepareDirectory(dir);
  const recordFounding = foundOnce(dirs, options.foundedFile || join(options.dir, "founded"));
  if (options.tls === true) {
    const nodes = new Map(ports.map((_, at) => [at + 1, []]));
    const dir = certificatesOf(options);
    await writeCertificates({ dir, nodes, clients: [FIRST_ADMIN], days: CERTIFICATE_DAYS });
  }
  const network = consolePort === null ? null : new Network();
  try {
    for (const [at, port] of ports.entries()) await network?.add(at + 1, port);
    const cluster = new Cluster({ ...options, recordFounding }, ports, network, output);
    if (network !== null && consolePort !== null)
      await cluster.openConsole(network, { host, port: consolePort });
    return await cluster.run();
  } finally {
    await network?.close();
  }
}

/** A container cannot see where its ports are published, so the user has to confirm the risk. */
function checkInsecure(
  { insecure, port, nodes, consolePort = CONSOLE_PORT }: ClusterOptions,
  output: Output,
): void {
  const last = port + nodes - 1;
  const ranges =
    consolePort === port - 1 ? [`${consolePort}-${last}`] : [`${consolePort}`, `${port}-${last}`];
  const publish = ranges.map((range) => `-p ${HOST}:${range}:${range}`).join(" ");
  const risk =
    `anyone who can reach the ports ${ranges.join(" and ")}, including other containers on the same network, ` +
    "can read, change and delete all data, and stop the nodes";
  if (insecure === true)
    return output.err([`warning: ${risk}.\n`, `Publish them only on loopback: ${publish}\n`]);
  throw new CliError(EXIT.usage, [
    `a development cluster has no passwords: ${risk}. To accept that, and publish them only on loopback, run:\n`,
    `  docker run ${publish} IMAGE cluster --insecure\n`,
    "For a single node, use the command serve. For production, see docs/guides/kubernetes.md",
  ]);
}

/** Returns the console's port, or 0 for any free port. */
async function chooseConsolePort(
  { consolePort }: ClusterOptions,
  nodes: readonly number[],
): Promise<number> {
  const address = { host: HOST, port: consolePort ?? CONSOLE_PORT };
  const isOfNode = nodes.includes(address.port);
  if (consolePort === undefined) return isOfNode || (await isInUse(address)) ? 0 : address.port;
  const advice = "choose another port with --console-port";
  if (isOfNode) throw new CliError(EXIT.usage, `port ${consolePort} belongs to a node; ${advice}`);
  await checkFree(address, advice);
  return consolePort;
}

function certificatesOf({ dir }: ClusterOptions): string {
  return join(dir, "certs");
}

class Cluster {
  readonly #output: Output;
  /** Directory of the certificates; null without TLS. */
  readonly #certificates: string | null;
  readonly #nodes: readonly LinkedNode[];
  #faults: NodeFaults | null = null;
  #console: DevelopmentConsole | null = null;
  readonly #logLevel: string;
  readonly #recordFounding: () => void;
  readonly #endpoints: readonly string[];
  readonly #listening = new Set<number>();
  /** The version of the procedures that each node has loaded. */
  readonly #procedures = new Map<number, string>();
  #announced = false;
  #ready = false;
  #stopping = false;
  #isFinished = false;
  #newestTerm = 0;
  #status: ExitCode = EXIT.ok;
  #finished: (status: ExitCode) => void = () => {};
  #stopTimer: NodeJS.Timeout | undefined;

  constructor(
    options: ClusterOptions & { readonly recordFounding: () => void },
    ports: readonly number[],
    network: Network | null,
    output: Output,
  ) {
    this.#output = output;
    this.#logLevel = options.logLevel;
    this.#recordFounding = options.recordFounding;
    this.#certificates = options.tls === true ? certificatesOf(options) : null;
    this.#endpoints = ports.map((port) => formatAddress({ host: HOST, port }));
    const peers = new Map(this.#endpoints.map((endpoint, at) => [at + 1, endpoint]));
    const given = options.extension ?? [];
    const extensions = given.flatMap((one) => ["--extension", formatExtension(one)]);
    const { procedures: file } = options;
    const procedures =
      file === undefined ? [] : ["--procedures", resolve(file), "--watch-procedures"];
    const archive = [
      ...(options.archive === undefined ? [] : ["--archive", options.archive]),
      ...(options.archiveKey === undefined ? [] : ["--archive-key", resolve(options.archiveKey)]),
    ];
    this.#nodes = this.#endpoints.map((endpoint, at) => {
      const id = at + 1;
      const dir = join(options.dir, `${id}`);
      const { autoVacuum } = options;
      const vacuum = autoVacuum === undefined ? [] : ["--auto-vacuum", autoVacuum];
      const accept = options.acceptChangedFile === true ? ["--accept-changed-file"] : [];
      const tls = this.#certificates === null ? [] : tlsFlags(this.#certificates, `node-${id}`);
      const listen = formatAddress({ ...parseAddress(endpoint), host: options.listenHost });
      const open = ["--listen", listen, ...(options.tls === true ? [] : ["--insecure"])];
      const access = [...tls, ...(listen === endpoint ? [] : open)];
      const args = [...extensions, ...procedures, ...archive, ...vacuum, ...accept, ...access];
      const log = (line: string) => this.#onLine(id, line);
      return new LinkedNode({ id, endpoint, dir, log, peers, args }, network);
    });
  }

  async openConsole(network: Network, address: Address): Promise<void> {
    const { DevelopmentConsole } = await import("../../console/development-console.ts");
    const faults = new NodeFaults({
      nodes: this.#nodes,
      network,
      start: (node) => this.#start(node),
      report: (text) => this.#report(text),
    });
    const dir = this.#certificates;
    const tls = dir === null ? null : { ca: certificateOf(dir, `client-${FIRST_ADMIN}`).ca };
    this.#faults = faults;
    this.#console = new DevelopmentConsole({ endpoints: this.#endpoints, tls }, faults);
    await this.#console.listen(address);
  }

  /** Starts the nodes, and resolves when all of them have exited. */
  run(): Promise<ExitCode> {
    const killAll = () => {
      for (const node of this.#nodes) node.signal("SIGKILL");
    };
    process.once("exit", killAll);
    const stopListening = onStopSignals(() => void this.#stop("stopping the nodes"), killAll);
    return new Promise<ExitCode>((resolve) => {
      this.#finished = resolve;
      for (const node of this.#nodes) this.#start(node);
    }).finally(async () => {
      await this.#console?.close();
      clearTimeout(this.#stopTimer);
      stopListening();
      process.off("exit", killAll);
    });
  }

  #start(node: NodeProcess): void {
    // The events that this command depends on are logged at info level.
    const level = isShown("info", this.#logLevel) ? this.#logLevel : "info";
    node.start(["--log-format", "json", "--log-level", level]);
    void node.exited.then((how) => this.#onExit(node, how));
  }

  #onLine(id: number, text: string): void {
    const record = parseLogRecord(text);
    if (record === null || isShown(record.level, this.#logLevel)) {
      const line = record === null ? `${text}\n` : formatLogRecord(record, ["node", "event"]);
      this.#output.err(`[${id}] ${line}`);
    }
    const event = record === null ? null : toNodeEvent(record);
    if (event?.event === "listening") this.#onListening(id);
    if (event?.event === "procedures") this.#onProcedures(id, event.version);
    // All nodes report the same election; show it once.
    if (event?.event === "leader" && event.leader !== 0 && event.term > this.#newestTerm) {
      this.#newestTerm = event.term;
      this.#report(`node ${event.leader} is the leader in term ${event.term}`);
      this.#reportReady();
    }
  }

  /** Reports a version of the procedures once all running nodes have loaded it. */
  #onProcedures(id: number, version: string): void {
    this.#procedures.set(id, version);
    const running = this.#nodes.filter(({ pid }) => pid !== null);
    if (running.some((node) => this.#procedures.get(node.id) !== version)) return;
    this.#report(`the nodes have loaded version ${version} of the procedures`);
  }

  #onListening(id: number): void {
    this.#listening.add(id);
    if (this.#announced || this.#listening.size < this.#nodes.length) return;
    this.#announced = true;
    this.#output.out(this.#introduction());
    this.#reportReady();
  }

  /** Reports readiness once, when all nodes are listening and a leader has been elected. */
  #reportReady(): void {
    if (this.#ready || !this.#announced || this.#newestTerm === 0) return;
    this.#ready = true;
    try {
      this.#recordFounding();
      this.#report("the cluster is ready");
    } catch (error) {
      this.#status = EXIT.failed;
      void this.#stop(`cannot record that the cluster was founded: ${messageOf(error)}`);
    }
  }

  async #onExit({ id, options }: NodeProcess, how: string): Promise<void> {
    // If the console stopped the last node, it must stay available to restart it.
    const isIntended = !this.#stopping && this.#faults?.hasStopped(id) === true;
    const isLast = !isIntended && this.#nodes.every(({ pid }) => pid === null);
    this.#faults?.exited(id);
    if (!this.#stopping && !this.#announced && !isIntended) {
      this.#status = EXIT.failed;
      void this.#stop(`node ${id} did not start (${how}); stopping the others`);
    } else if (!this.#stopping) {
      if (isLast) this.#status = EXIT.failed;
      const count = this.#nodes.length;
      const running = await this.#countRunning();
      const quorum =
        running > count / 2 ? "so the cluster still works" : "too few to accept writes";
      this.#report(
        `node ${id} has exited (${how}): ${running} of ${count} nodes are running, ${quorum}`,
      );
      if (!isLast && !isIntended)
        this.#report(`to restart it, run: ${commandLine(serveCommand(options))}`);
    }
    if (isLast) this.#finish();
  }

  #finish(): void {
    if (this.#isFinished) return;
    this.#isFinished = true;
    this.#report("all nodes that this command started have stopped");
    this.#finished(this.#status);
  }

  /** Counts the running nodes, including any that were restarted manually. */
  async #countRunning(): Promise<number> {
    const running = this.#nodes.map(
      async ({ pid, endpoint }) => pid !== null || isInUse(parseAddress(endpoint)),
    );
    return (await Promise.all(running)).filter(Boolean).length;
  }

  async #stop(why: string): Promise<void> {
    if (this.#stopping) return;
    this.#stopping = true;
    this.#report(why);
    // The sample load needs the nodes to drop its table.
    await this.#console?.close();
    if (this.#nodes.every(({ pid }) => pid === null)) return this.#finish();
    for (const node of this.#nodes) void node.stop();
    this.#stopTimer = setTimeout(() => {
      for (const node of this.#nodes.filter(({ pid }) => pid !== null)) {
        this.#report(`node ${node.id} did not stop in time; killing it`);
        node.signal("SIGKILL");
      }
    }, STOP_MS_MAX);
  }

  #report(text: string): void {
    this.#output.out(`-- ${text}\n`);
  }

  #introduction(): string[] {
    const columns = ["NODE", "ADDRESS", "PID", "DATA"];
    const rows = this.#nodes.map(({ id, endpoint, pid, dir }) => {
      return [`${id}`, endpoint, `${pid}`, relative(".", dir) || "."];
    });
    const dir = this.#certificates;
    const tls = dir === null ? undefined : certificateOf(resolve(dir), `client-${FIRST_ADMIN}`);
    const url = formatUrl(this.#endpoints, tls);
    const page = this.#console === null ? [] : [`console   ${this.#console.url}`];
    if (this.#console !== null && dir !== null) {
      page.push(`sign in   ${commandLine(["user", "token", FIRST_ADMIN, "--url", url])}`);
    }
    const advice = [
      ...page,
      `url       ${url}`,
      `connect   connect("${url}")`,
      `query     ${commandLine(["sql", "SELECT sqlite_version()", "--url", url])}`,
      `status    ${commandLine(["status", "--url", url])}`,
      "stop      Ctrl-C",
    ];
    return ["\n", ...formatTable(columns, rows), "\n", ...advice.map((line) => `${line}\n`), "\n"];
  }
}

function isShown(level: string, lowest: string): boolean {
  const levels: readonly string[] = NODE_OPTIONS.logLevel.type.choices;
  return levels.indexOf(level) >= levels.indexOf(lowest);
}

/** Formats a `balsa` command for pasting into a shell. */
function commandLine(words: readonly string[]): string {
  return `${PROGRAM} ${shellCommand(words)}`;
}
