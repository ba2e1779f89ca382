/** `balsa install`: checks a machine, and sets up its node from a file of `balsa init`. */

import { spawnSync } from "node:child_process";
import { existsSync, readFileSync, statSync } from "node:fs";
import { chmod, chown, mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import type { Command } from "commander";
import { openStore } from "../../archive/open-store.ts";
import type { AcceptedRisks } from "../../archive/restore.ts";
import { readExtensions } from "../../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../../engine/shared/sqlite/extension-names.ts";
import { parseAddress } from "../../rpc/addresses.ts";
import { PRIVATE_DIRECTORY } from "../../std/files.ts";
import { linesOf } from "../../std/terminal-text.ts";
import { sleep } from "../../std/timers.ts";
import { TlsCredentials } from "../../tls/credentials.ts";
import {
  type FirstStart,
  markMove,
  movedPeers,
  planFirstStart,
  requireOwnArchive,
  statusAsNode,
} from "../deploy/first-start.ts";
import {
  type Account,
  archiveDirectory,
  asAccount,
  ENVIRONMENT_FILE,
  environmentText,
  findAccount,
  findInstallation,
  type Installation,
  makeConfigDirectory,
  ownVariables,
  runCommand,
  UNIT_PATH,
  USER,
  unitText,
  variablesOf,
  writeConfigFile,
} from "../deploy/installation.ts";
import { type MachineFile, withMachineFile } from "../deploy/machine-file.ts";
import {
  checkArchive,
  checkClock,
  checkFileSystem,
  checkNames,
  checkNodeVersion,
  checkOwnership,
  checkService,
  checkShared,
  clockOfNode,
  nearestExisting,
  peersOf,
} from "../deploy/preflight.ts";
import { renameDurably } from "../files.ts";
import { healthText } from "../health-text.ts";
import { shellWord } from "../options.ts";
import {
  CliError,
  EXIT,
  type ExitCode,
  type Finish,
  failLocally,
  type Output,
  PROGRAM,
} from "../result.ts";
import {
  machinesText,
  SAVED_FILES,
  type SavedCluster,
  savedExtensions,
  savedTls,
} from "../saved-cluster.ts";
import { namesIn } from "../seed-directories.ts";
import { checkFree } from "../start-checks.ts";
import { acceptForkOption, otherEngineOption } from "./restore.ts";

interface InstallOptions extends AcceptedRisks {
  readonly dryRun?: boolean;
  readonly dir?: string;
}

const START_MS_MAX = 60_000;
const HEALTH_MS_MAX = 20_000;
const POLL_MS = 250;

export function define(command: Command, output: Output, finish: Finish): void {
  command
    .description("set up this machine's node and start it with systemd; safe to repeat")
    .argument("<file>", "this machine's file from balsa init, machine, renew or rebuild")
    .option("--dry-run", "check the machine, and only print what would be done")
    .option("--dir <dir>", "put everything into this folder, without a system user or systemd")
    .optionsGroup("For a rebuild:")
    .addOption(otherEngineOption())
    .addOption(acceptForkOption())
    .action(async (path: string, options: InstallOptions) => {
      checkNodeVersion();
      if (options.dir === undefined && process.getuid?.() !== 0)
        throw new CliError(EXIT.usage, `run it as root: sudo balsa install ${shellWord(path)}`);
      const run = (file: MachineFile) => new Installer(file, options, output).run();
      finish(await withMachineFile(path, run).catch(failLocally));
    });
}

class Installer {
  readonly #file: MachineFile;
  readonly #options: InstallOptions;
  readonly #output: Output;
  readonly #place: Installation;
  /** The node's user, or null if that is the current user or does not exist yet. */
  #account: Account | null = null;

  constructor(file: MachineFile, options: InstallOptions, output: Output) {
    this.#file = file;
    this.#options = options;
    this.#output = output;
    this.#place = findInstallation(options.dir);
  }

  async run(): Promise<ExitCode> {
    const [file, place, output] = [this.#file, this.#place, this.#output];
    const { machine, record } = file;
    output.out(`node ${machine.id} of ${record.name}, on ${machinesText([machine])}\n`);
    if (place.isService) checkService(file);
    const hasData = checkOwnership(file, place);
    checkFileSystem(file, place);
    const variables = ownVariables(file, place, await checkNames(file, hasData, output));
    await checkClock(file, output);
    await this.#checkPort(`${variables["BALSA_LISTEN"]}`, hasData);
    if (place.isService) await this.#prepareAccount();

    // The remaining checks need the keys as files, and must not change a running node's.
    const parent = this.#options.dryRun ? tmpdir() : nearestExisting(dirname(place.configDir));
    const staged = { dir: await mkdtemp(join(parent, ".balsa-install-")), record };
    try {
      const firstStart = await this.#checkStaged(staged, hasData);
      const status = firstStart === null ? EXIT.ok : await this.#seed(firstStart);
      if (hasData) await this.#leaveArchive();
      const needsRestart = await this.#configure(variables);
      await this.#start(needsRestart, `${variables["BALSA_LISTEN"]}`);
      return status;
    } finally {
      await rm(staged.dir, { recursive: true, force: true });
    }
  }

  /** Prints a change, and makes it unless this is a dry run. */
  async #step(text: string, change: () => unknown, details = ""): Promise<void> {
    const { dryRun = false } = this.#options;
    this.#output.out(
      dryRun ? [`would ${text}\n`, linesOf(details.replace(/^(?=.)/gm, "    "))] : `${text}\n`,
    );
    if (!dryRun) await change();
  }

  #command(...words: string[]): Promise<void> {
    return this.#step(`run ${words.join(" ")}`, () => runCommand(words));
  }

  /** A node that has data may itself be listening. */
  async #checkPort(listen: string, hasData: boolean): Promise<void> {
    if (hasData && this.#place.installed !== null) {
      if (!this.#place.isService || serviceProperty("ActiveState") === "active") return;
    }
    await checkFree(parseAddress(listen), "stop the program that uses it");
  }

  async #prepareAccount(): Promise<void> {
    const archive = archiveDirectory(this.#file.record.archive);
    const owner = archive !== null && existsSync(archive) ? statSync(archive).uid : null;
    if (findAccount(USER) === null) {
      // A shared directory knows its owner only by uid, which the first machine has chosen.
      const uid = owner !== null && findAccount(`${owner}`) === null ? ["--uid", `${owner}`] : [];
      await this.#command(
        "useradd",
        "--system",
        "--user-group",
        "--shell",
        "/bin/false",
        ...uid,
        USER,
      );
    }
    const account = findAccount(USER);
    this.#account = account;
    if (archive === null || owner !== 0 || namesIn(archive).length > 0) return;
    // If a file server refuses this, the check of the archive says what to do.
    const change = () => account && chown(archive, account.uid, account.gid).catch(() => {});
    await this.#step(`give ${archive} to the user ${USER}`, change);
  }

  /** Runs the checks that need the node's files, user and environment. */
  async #checkStaged(staged: SavedCluster, hasData: boolean): Promise<FirstStart | null> {
    const [file, place, output] = [this.#file, this.#place, this.#output];
    await makeConfigDirectory(staged.dir, this.#account);
    for (const [name, content] of Object.entries(file.files))
      await writeConfigFile(join(staged.dir, name), Buffer.from(content, "base64"), this.#account);
    const { timeFault } = new TlsCredentials(savedTls(staged), { node: file.machine.id });
    if (timeFault !== null) {
      const fix = "check this machine's clock, or get a new file with balsa renew";
      throw new CliError(EXIT.failed, `the file's certificate ${timeFault}: ${fix}`);
    }
    readExtensions(savedExtensions(staged)).map(learnNames);
    if (place.isService) {
      // The service sees neither this shell's variables nor any home directory.
      for (const name of Object.keys(process.env)) if (/^AWS_/.test(name)) delete process.env[name];
      process.env["HOME"] = staged.dir;
    }
    for (const [name, value] of Object.entries(variablesOf(place.environment)))
      if (/^AWS_/.test(name)) process.env[name] = value;
    if (SAVED_FILES.archiveCredentials in file.files)
      process.env["AWS_SHARED_CREDENTIALS_FILE"] = join(staged.dir, SAVED_FILES.archiveCredentials);
    const { dryRun = false, ...risks } = this.#options;
    const firstStart = await asAccount(this.#account, async () => {
      await checkArchive(file, !dryRun).catch((error: Error) => {
        // An outage of the archive must not keep a running node from getting a new certificate.
        if (!hasData || this.#changesArchive) throw error;
        output.err(`warning: ${error.message}\n`);
      });
      if (!hasData || this.#changesArchive) await requireOwnArchive(staged);
      const former = this.#formerArchive;
      if (hasData && former !== null) await checkShared(file, await movedPeers(former, file));
      if (hasData) return null;
      await checkShared(file);
      return planFirstStart({ file, staged, dataDir: place.dataDir, risks, output });
    });
    output.out("checked Node, the port, the disk, the names, the clock and the archive\n");
    return firstStart;
  }

  /** Whether the file has another location or other credentials than the installed one. */
  get #changesArchive(): boolean {
    const [{ record, files }, { installed, configDir }] = [this.#file, this.#place];
    const path = join(configDir, SAVED_FILES.archiveCredentials);
    const credentials = existsSync(path) ? readFileSync(path, "base64") : undefined;
    return (
      installed?.record.archive !== record.archive ||
      credentials !== files[SAVED_FILES.archiveCredentials]
    );
  }

  /** The installed location of the archive, if the file has another. */
  get #formerArchive(): string | null {
    const installed = this.#place.installed?.record.archive ?? null;
    return installed === this.#file.record.archive ? null : installed;
  }

  async #leaveArchive(): Promise<void> {
    const from = this.#formerArchive;
    if (from === null) return;
    const warn = (error: Error) => this.#output.err(`warning: that has failed: ${error.message}\n`);
    const mark = () => asAccount(this.#account, () => markMove(from, this.#file)).catch(warn);
    await this.#step(`mark ${openStore(from).name} as a former archive`, mark);
  }

  async #seed({ text, seed }: FirstStart): Promise<ExitCode> {
    const [{ dataDir }, account] = [this.#place, this.#account];
    let status: ExitCode = EXIT.ok;
    await this.#step(`prepare ${dataDir} to ${text}`, async () => {
      await mkdir(dataDir, { recursive: true, mode: PRIVATE_DIRECTORY });
      if (account !== null) await chown(dataDir, account.uid, account.gid);
      status = await asAccount(account, seed);
    });
    return status;
  }

  /** Writes the files that differ. @returns whether a running node would not notice the changes */
  async #configure(variables: ReturnType<typeof ownVariables>): Promise<boolean> {
    const [file, place] = [this.#file, this.#place];
    const environment = environmentText(variables, place.environment);
    // The record comes first, because it marks the folder as this cluster's.
    const contents = new Map([
      [SAVED_FILES.record, Buffer.from(`${JSON.stringify(file.record, null, 2)}\n`)],
      ...Object.entries(file.files).map(
        ([name, text]) => [name, Buffer.from(text, "base64")] as const,
      ),
      [ENVIRONMENT_FILE, Buffer.from(environment)],
    ]);
    // A node reloads its certificates, and learns its peers from the cluster.
    const withoutPeers = (text: string | null) => text?.replace(/^BALSA_PEERS=.*/m, "");
    let needsRestart = withoutPeers(environment) !== withoutPeers(place.environment);
    for (const [name, content] of contents) {
      const path = join(place.configDir, name);
      if (existsSync(path) && readFileSync(path).equals(content)) continue;
      needsRestart ||= name in file.files && !name.startsWith(`${SAVED_FILES.certificates}/`);
      // The operator's own lines may hold secrets.
      const details = name === ENVIRONMENT_FILE ? environmentText(variables, null) : "";
      const write = async () => {
        await makeConfigDirectory(place.configDir, this.#account);
        await writeConfigFile(path, content, this.#account);
      };
      await this.#step(`write ${path}`, write, details);
    }
    if (!place.isService) return needsRestart;
    const unit = unitText(file, place);
    if (existsSync(UNIT_PATH) && readFileSync(UNIT_PATH, "utf8") === unit) return needsRestart;
    const write = async () => {
      await writeFile(`${UNIT_PATH}.part`, unit);
      await chmod(`${UNIT_PATH}.part`, 0o644);
      await renameDurably(`${UNIT_PATH}.part`, UNIT_PATH);
    };
    await this.#step(`write ${UNIT_PATH}`, write, unit);
    return true;
  }

  async #start(needsRestart: boolean, listen: string): Promise<void> {
    const { isService, configDir, installed } = this.#place;
    if (!isService) {
      const path = shellWord(join(configDir, ENVIRONMENT_FILE));
      const what = installed !== null && needsRestart ? "restart" : "start";
      return this.#output.out(`${what} the node with: (set -a; . ${path}; ${PROGRAM} serve)\n`);
    }
    await this.#command("systemctl", "daemon-reload");
    await this.#command("systemctl", "enable", "balsa");
    await this.#command("systemctl", needsRestart ? "restart" : "start", "balsa");
    if (this.#options.dryRun === true) return;
    await this.#untilRunning(listen.replace("0.0.0.0", "127.0.0.1").replace("[::]", "[::1]"));
    await this.#reportCluster();
  }

  async #untilRunning(address: string): Promise<void> {
    const endMs = performance.now() + START_MS_MAX;
    while ((await clockOfNode(address, this.#file)) === null) {
      if (performance.now() > endMs || serviceProperty("SubState") === "auto-restart") {
        const message =
          "the node has not started; its log says why: sudo journalctl -u balsa -n 20";
        throw new CliError(EXIT.failed, message);
      }
      await sleep(POLL_MS);
    }
  }

  /** Waits briefly for a healthy cluster, unless it needs machines that are not running. */
  async #reportCluster(): Promise<void> {
    const [file, output] = [this.#file, this.#output];
    const saved = { dir: this.#place.configDir, record: file.record };
    const endpoints = file.record.machines.map(({ address }) => address);
    const clocks = await Promise.all(
      peersOf(file).map(({ address }) => clockOfNode(address, file)),
    );
    const silent = peersOf(file).filter((_, at) => clocks[at] === null);
    const endMs = performance.now() + (silent.length > 0 ? 0 : HEALTH_MS_MAX);
    let status = await statusAsNode(saved, endpoints);
    while (status.problems.length > 0 && performance.now() < endMs) {
      await sleep(POLL_MS);
      status = await statusAsNode(saved, endpoints);
    }
    if (status.leader === null && silent.length > 0) {
      const advice = "install there, or check that the firewall lets this machine reach the port";
      return output.out(`the node is running, and waits for ${machinesText(silent)}: ${advice}\n`);
    }
    const copying = status.nodes.find((node) => node.status?.id === file.machine.id)?.status
      ?.copying;
    if (copying === undefined || status.problems.length === 0)
      return output.out(["the node is running\n", healthText(status)]);
    output.out(`the node is running, and is ${copying}; balsa status shows its progress\n`);
  }
}

function serviceProperty(name: string): string {
  const query = ["show", `--property=${name}`, "--value", "balsa"];
  return spawnSync("systemctl", query, { encoding: "utf8" }).stdout.trim();
}
