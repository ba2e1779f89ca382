/** `balsa install`: checks a machine, and makes its node match a file from the cluster's folder. */

import { X509Certificate } from "node:crypto";
import { existsSync, readFileSync, realpathSync, rmdirSync, statSync } from "node:fs";
import { chown, mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { type Command, Option } from "commander";
import type { AcceptedRisks } from "../../archive/restore.ts";
import type { ClusterStatus } from "../../client/index.ts";
import {
  type Baseline,
  baselineOf,
  type ClusterSurvey,
  isWorking,
  regression,
  requireSameExtensions,
  requireSpareVoter,
  requireTrust,
  statusAs,
  statusOf,
  surveyAs,
} from "../../deploy/folder/cluster-check.ts";
import { digestsOf, keyIdsIn, sharedVariables } from "../../deploy/folder/configuration.ts";
import {
  checkMachineFile,
  type MachineFile,
  withMachineFile,
} from "../../deploy/folder/machine-file.ts";
import {
  machinesText,
  SAVED_FILES,
  type SavedCluster,
  savedTls,
} from "../../deploy/folder/saved-cluster.ts";
import {
  ARCHIVE_VARIABLE,
  checkPackage,
  type NodeTask,
  prepareAsNode,
  runAsNode,
} from "../../deploy/machine/as-node.ts";
import { type InstallPlan, planInstall } from "../../deploy/machine/install-plan.ts";
import {
  type Account,
  archiveDirectory,
  ENVIRONMENT_FILE,
  findAccount,
  findInstallation,
  type Installation,
  makeConfigDirectory,
  nodeVariables,
  runCommand,
  serviceProperty,
  startTimeOf,
  USER,
  writeConfigFile,
} from "../../deploy/machine/installation.ts";
import {
  editsRefusal,
  findEdits,
  requireKeys,
  requireRevision,
} from "../../deploy/machine/machine-edits.ts";
import {
  authorityOf,
  checkClock,
  checkFileSystem,
  checkNames,
  checkNodeVersion,
  checkOwnership,
  checkService,
  nearestExisting,
  peersOf,
  probeNode,
  runningAmong,
} from "../../deploy/machine/preflight.ts";
import { namesIn } from "../../recovery/seed-directories.ts";
import { parseAddress } from "../../rpc/addresses.ts";
import { storedIdentity } from "../../server/node-settings.ts";
import { checkFree } from "../../server/start-checks.ts";
import { PRIVATE_DIRECTORY } from "../../std/files.ts";
import { shellWord } from "../../std/shell-command.ts";
import { sleep } from "../../std/timers.ts";
import { TlsCredentials } from "../../tls/credentials.ts";
import { healthText } from "../health-text.ts";
import {
  CliError,
  EXIT,
  type ExitCode,
  type Finish,
  failLocally,
  type Output,
  PROGRAM,
} from "../result.ts";
import { acceptForkOption, otherEngineOption } from "./restore.ts";

interface InstallOptions extends AcceptedRisks {
  readonly dryRun?: boolean;
  readonly discard?: boolean;
  readonly dir?: string;
  readonly allowRoot?: boolean;
  readonly asNode?: NodeTask;
}

const START_MS_MAX = 60_000;
const HEALTH_MS_MAX = 60_000;
const POLL_MS = 250;
/** Holds the baseline until an installation succeeds, so that repeating a bad one fails too. */
const BASELINE_FILE = "unfinished-install.json";
const STAGE_PREFIX = ".balsa-install-";
const NOBODY = { uid: 65_534, gid: 65_534 };

export function define(command: Command, output: Output, finish: Finish): void {
  command
    .description("set up this machine's node and start it with systemd; safe to repeat")
    .argument("<file>", "this machine's file from the folder of balsa init, or - to read the input")
    .option("--dry-run", "check the machine, and only print what would be done")
    .option("--discard", "drop the settings that the machine has and the folder lacks")
    .option("--dir <dir>", "put everything into this folder, without a system user or systemd")
    .option(
      "--allow-root",
      "with --dir: let root run the file's extensions, procedures and variables",
    )
    .addOption(new Option("--as-node <task>").argParser((text) => JSON.parse(text)).hideHelp())
    .optionsGroup("For a rebuild:")
    .addOption(otherEngineOption())
    .addOption(acceptForkOption())
    .action(async (path: string, options: InstallOptions) => {
      if (options.asNode !== undefined)
        return finish(await prepareAsNode(options.asNode, output).catch(failLocally));
      checkNodeVersion();
      if (options.dir === undefined && process.getuid?.() !== 0)
        throw new CliError(EXIT.usage, `run it as root: sudo balsa install ${shellWord(path)}`);
      const run = (file: MachineFile) => new Installer(file, options, output).run();
      finish(await withMachineFile(path, run).catch(failLocally));
    });
}

/** Removes the copies of the keys that killed runs have left. */
async function removeAbandonedStages(parent: string): Promise<void> {
  for (const name of namesIn(parent).filter((one) => one.startsWith(STAGE_PREFIX))) {
    const pid = Number.parseInt(name.slice(STAGE_PREFIX.length), 10);
    if (startTimeOf(pid) === null) await rm(join(parent, name), { recursive: true, force: true });
  }
}

class Installer {
  readonly #file: MachineFile;
  readonly #options: InstallOptions;
  readonly #output: Output;
  readonly #place: Installation;
  /** The node's user, or null if that is the current user. */
  #account: Account | null = null;

  constructor(file: MachineFile, options: InstallOptions, output: Output) {
    checkMachineFile(file);
    if (file.record.namespace !== undefined)
      throw new CliError(EXIT.usage, "the file is of a cluster in Kubernetes, which Helm installs");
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
    else this.#checkUser();
    const hasData = checkOwnership(file, place);
    checkFileSystem(file, place);
    const variables = nodeVariables(file, place, await checkNames(file, hasData, output));
    const listen = `${variables["BALSA_LISTEN"]}`;
    await checkClock(file, output);
    await this.#checkPort(listen, hasData);
    if (place.isService) await this.#prepareAccount();

    // The remaining checks need the keys as files, and must not change a running node's.
    const parent = this.#options.dryRun ? tmpdir() : nearestExisting(dirname(place.configDir));
    if (!this.#options.dryRun) await removeAbandonedStages(parent);
    const staged = { dir: await mkdtemp(join(parent, `${STAGE_PREFIX}${process.pid}-`)), record };
    let plan: InstallPlan;
    let before: ClusterSurvey;
    let prepared: Awaited<ReturnType<typeof runAsNode>>;
    try {
      await this.#stage(staged);
      this.#checkEdits(staged);
      before = await this.#survey(staged);
      const pid = place.isService
        ? Number(serviceProperty("MainPID"))
        : (statusOf(before, machine.id)?.pid ?? 0);
      const isRunning = pid > 0 || (!place.isService && before.unknown.includes(machine.address));
      plan = planInstall(file, place, { variables, account: this.#account, isRunning, pid });
      // An interrupted run may have restored the data without writing the node's variables.
      const hasRun = hasData && storedIdentity(place.dataDir)?.phase !== "blank";
      const changesExtensions = hasRun && this.#changes(staged, /_EXTENSIONS$/);
      requireSameExtensions(staged, machine, before, changesExtensions);
      if (plan.start === "restart") requireSpareVoter(machine, before);
      prepared = await this.#prepareAsNode(staged, hasData);
    } finally {
      await rm(staged.dir, { recursive: true, force: true });
    }
    if (!prepared.isPrepared) return prepared.status || EXIT.failed;

    const baseline = await this.#keepBaseline(before);
    for (const { text, details, apply } of plan.changes) await this.#step(text, apply, details);
    if (await this.#start(plan.start)) {
      await this.#untilRunning(listen.replace("0.0.0.0", "127.0.0.1").replace("[::]", "[::1]"));
      await this.#checkCluster(baseline);
      await rm(join(place.configDir, BASELINE_FILE), { force: true });
    }
    return prepared.status;
  }

  /** Prints a change, and makes it unless this is a dry run. */
  async #step(text: string, change: () => unknown, details: readonly string[] = []): Promise<void> {
    const { dryRun = false } = this.#options;
    const lines = details.map((line) => `    ${line}\n`);
    this.#output.out([`${dryRun ? "would " : ""}${text}\n`, lines]);
    if (!dryRun) await change();
  }

  #command(...words: string[]): Promise<void> {
    return this.#step(`run ${words.join(" ")}`, () => runCommand(words));
  }

  #checkUser(): void {
    const { extensions, optionalFiles, settings } = this.#file.record;
    const hasCode =
      extensions.length > 0 ||
      optionalFiles.includes(SAVED_FILES.procedures) ||
      // Other variables, such as NODE_OPTIONS and LD_PRELOAD, can load code.
      Object.keys(settings).some((name) => !/^BALSA_|^(https?|no)_proxy$/i.test(name));
    const { dryRun, allowRoot } = this.#options;
    if (!hasCode || process.getuid?.() !== 0 || dryRun || allowRoot) return;
    const message =
      "the file has extensions, procedures or variables whose code would run as root. Run this command " +
      "as the user that will run the node, or add --allow-root";
    throw new CliError(EXIT.usage, message);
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
    const owner = archive !== null && existsSync(archive) ? statSync(archive).uid : 0;
    if (findAccount(USER) === null) {
      // A shared directory knows its owner only by uid, which the first machine has chosen.
      const uid = findAccount(`${owner}`) === null ? ["--uid", `${owner}`] : [];
      const flags = ["--system", "--user-group", "--shell", "/bin/false", ...uid];
      await this.#command("useradd", ...flags, USER);
    }
    // A dry run has not created the user.
    const account = findAccount(USER) ?? { ...NOBODY, uid: owner || NOBODY.uid };
    this.#account = account;
    checkPackage(account);
    if (archive === null || !existsSync(archive) || owner !== 0) return;
    // The owner of an empty system directory, such as /etc/cron.d, could become root.
    if (!/^\/(mnt|media|srv)\//.test(realpathSync(archive)) || namesIn(archive).length > 0) return;
    // If a file server refuses this, the check of the archive says what to do.
    const change = () => chown(archive, account.uid, account.gid).catch(() => {});
    await this.#step(`give ${archive} to the user ${USER}`, change);
  }

  async #stage(staged: SavedCluster): Promise<void> {
    const { files, allKeys, machine } = this.#file;
    await makeConfigDirectory(staged.dir, this.#account);
    for (const [name, content] of Object.entries(files))
      await writeConfigFile(staged.dir, name, Buffer.from(content, "base64"), this.#account);
    if (allKeys !== undefined)
      await writeConfigFile(
        staged.dir,
        SAVED_FILES.formerKeys,
        Buffer.from(allKeys),
        this.#account,
      );
    const { timeFault } = new TlsCredentials(savedTls(staged), { node: machine.id });
    if (timeFault === null) return;
    const fix = "check this machine's clock, or get a new file with balsa renew";
    throw new CliError(EXIT.failed, `the file's certificate ${timeFault}: ${fix}`);
  }

  #checkEdits(staged: SavedCluster): void {
    const place = this.#place;
    const { discard = false } = this.#options;
    requireRevision(staged.record, place.installed?.record.revisions.at(-1));
    requireKeys(staged, place);
    const inUnit = place.isService ? serviceProperty("Environment").match(/\w+(?==)/g) : null;
    for (const name of inUnit?.filter((one) => one !== "BALSA_DIR") ?? []) {
      const advice = "so a new or rebuilt machine would lack it: move it with balsa renew --set";
      this.#output.err(`warning: only this machine's unit sets ${name}, ${advice}\n`);
    }
    const edits = findEdits(staged, place);
    if (edits.length > 0 && !discard) throw new CliError(EXIT.failed, editsRefusal(edits));
  }

  /** Returns the cluster's status, and requires that the new certificates reach the same nodes. */
  async #survey(staged: SavedCluster): Promise<ClusterSurvey> {
    const { installed } = this.#place;
    const [withNew, withOld] = await Promise.all([
      surveyAs(staged, this.#endpoints),
      // The installed files may be what needs the repair.
      installed && surveyAs(installed, this.#endpoints).catch(() => null),
    ]);
    if (withOld !== null) requireTrust(this.#file.machine, withOld, withNew);
    return withNew;
  }

  get #endpoints(): string[] {
    return this.#file.record.machines.map(({ address }) => address);
  }

  /** Whether the file changes the value of a variable, or the content of the file that it names. */
  #changes(staged: SavedCluster, names: RegExp): boolean {
    const [before, after] = [this.#place.variables, sharedVariables(staged)].map((variables) =>
      Object.entries(variables)
        .flatMap(([name, value]) => (names.test(name) ? digestsOf(name, value) : []))
        .sort()
        .join(),
    );
    return before !== after;
  }

  async #prepareAsNode(staged: SavedCluster, hasData: boolean) {
    const [{ dataDir, variables }, account] = [this.#place, this.#account];
    const { dryRun = false, discard = false } = this.#options;
    const { allowOtherEngine = false, acceptFork = false } = this.#options;
    const { BALSA_ARCHIVE: archive = staged.record.archive, BALSA_ARCHIVE_KEY: keys } = variables;
    const formerArchive = archive === staged.record.archive ? null : archive;
    const [firstKey = ""] = keyIdsIn(join(staged.dir, SAVED_FILES.archiveKey));
    const knownKeys = keyIdsIn(keys);
    const task: NodeTask = {
      ...{ stagedDir: staged.dir, dataDir, hasData, formerArchive, dryRun, discard },
      changesArchive: [ARCHIVE_VARIABLE, /_ARCHIVE(_KEY)?$/].some((one) =>
        this.#changes(staged, one),
      ),
      hasUnknownKey:
        hasData && formerArchive === null && knownKeys.length > 0 && !knownKeys.includes(firstKey),
      risks: { allowOtherEngine, acceptFork },
    };
    if (dryRun || hasData) return runAsNode(this.#file, task, account);
    const created = await mkdir(dataDir, { recursive: true, mode: PRIVATE_DIRECTORY });
    if (account !== null) await chown(dataDir, account.uid, account.gid);
    let isPrepared = false;
    try {
      const result = await runAsNode(this.#file, task, account);
      isPrepared = result.isPrepared;
      return result;
    } finally {
      if (!isPrepared && created !== undefined && namesIn(dataDir).length === 0)
        for (let dir = dataDir; dir.startsWith(created); dir = dirname(dir)) rmdirSync(dir);
    }
  }

  /** Returns the health before the first attempt to install this revision. */
  async #keepBaseline(before: ClusterStatus): Promise<Baseline> {
    const { configDir, installed } = this.#place;
    const [path, revision] = [join(configDir, BASELINE_FILE), this.#file.record.revisions.at(-1)];
    const kept = existsSync(path) ? JSON.parse(readFileSync(path, "utf8")) : null;
    if (kept !== null && kept.revision === revision) return kept;
    const baseline = baselineOf(before);
    const isChange = installed !== null && installed.record.revisions.at(-1) !== revision;
    if (isChange && before.leader !== null && this.#options.dryRun !== true) {
      const content = Buffer.from(JSON.stringify({ ...baseline, revision }));
      await writeConfigFile(configDir, BASELINE_FILE, content, this.#account);
    }
    return baseline;
  }

  /** @returns whether the node now runs with its new configuration */
  async #start(start: InstallPlan["start"]): Promise<boolean> {
    const { isService, configDir } = this.#place;
    if (isService) {
      await this.#command("systemctl", "daemon-reload");
      await this.#command("systemctl", "enable", "balsa");
      if (start !== "none") await this.#command("systemctl", start, "balsa");
    } else if (start !== "none") {
      const path = shellWord(join(configDir, ENVIRONMENT_FILE));
      this.#output.out(`${start} the node with: (set -a; . ${path}; ${PROGRAM} serve)\n`);
      return false;
    }
    return this.#options.dryRun !== true;
  }

  /** Waits until the node presents its new certificate. */
  async #untilRunning(address: string): Promise<void> {
    const [file, { isService, configDir }] = [this.#file, this.#place];
    const path = savedTls({ dir: configDir, record: file.record }).cert;
    const { fingerprint256 } = new X509Certificate(readFileSync(path));
    const endMs = performance.now() + START_MS_MAX;
    while (
      (await probeNode(address, authorityOf(file)))?.certificate?.fingerprint256 !== fingerprint256
    ) {
      if (
        performance.now() > endMs ||
        (isService && serviceProperty("SubState") === "auto-restart")
      ) {
        const log = isService ? ": sudo journalctl -u balsa -n 20" : "";
        const message = `the node has not started with the new files; its log says why${log}`;
        throw new CliError(EXIT.failed, message);
      }
      await sleep(POLL_MS);
    }
  }

  /** Waits until the node has joined the others. @throws CliError if the cluster is worse off */
  async #checkCluster(baseline: Baseline): Promise<void> {
    const [file, output] = [this.#file, this.#output];
    const saved = { dir: this.#place.configDir, record: file.record };
    const running = await runningAmong(peersOf(file), file);
    const silent = peersOf(file).filter(({ id }) => !running.some((one) => one.id === id));
    for (const endMs = performance.now() + HEALTH_MS_MAX; ; await sleep(POLL_MS)) {
      const status = await statusAs(saved, this.#endpoints);
      const worse = regression(baseline, status);
      const isLate = performance.now() > endMs;
      const { copying } = statusOf(status, file.machine.id) ?? {};
      if (worse === null && status.leader === null && silent.length > 0) {
        const advice = "install there, or check that the firewall lets this machine reach the port";
        return output.out(
          `the node is running, and waits for ${machinesText(silent)}: ${advice}\n`,
        );
      }
      const isSettling =
        silent.length === 0 && status.problems.some(({ code }) => code.startsWith("NODE_"));
      if (worse === null && isWorking(status, file.machine.id) && (isLate || !isSettling))
        return output.out(["the node is running\n", healthText(status)]);
      if (!isLate) continue;
      if (worse === null && copying !== undefined)
        return output.out(
          `the node is running, and is ${copying}; balsa status shows its progress\n`,
        );
      output.out(healthText(status));
      const what =
        worse === null
          ? "the node does not work with the others"
          : `the cluster is worse off: ${worse}`;
      const advice = "Fix the problem, or undo the change in the folder, and install here again";
      throw new CliError(EXIT.failed, `${what}. Do not install on another machine. ${advice}`);
    }
  }
}
