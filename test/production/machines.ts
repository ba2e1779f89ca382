/**
 * Boots machines with systemd in containers, on a private network. Their state is in one directory,
 * so that another process can control them too.
 */

import { execFileSync, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdirSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { until } from "../cli/command.ts";

export const HOSTS = ["laptop", "db-1", "db-2", "db-3", "db-4"];
/** The laptop's project, in which its commands start. */
export const PROJECT = "/srv/shop";
/** The guide's archive in a directory, which all machines mount. */
export const SHARED_ARCHIVE = new URL("file:///mnt/backup");

const BOOT_MS_MAX = 120_000;
const COMMAND_MS_MAX = 600_000;
const REBOOTS_MAX = 100;

/** Runs in the state directory, with private mounts. nspawn exits with 133 for a reboot. */
const BOOT = `name=$1 cgroup=$2 network=$3 layers=$4
[ ! -d /sys/fs/cgroup/unified ] || mount --bind /sys/fs/cgroup/unified /sys/fs/cgroup
mount --mkdir -t tmpfs tmpfs /run/systemd/nspawn
mkdir -p $name/disk $name/work $name/root
mount -t overlay overlay -o "lowerdir=shared:$layers,upperdir=$name/disk,workdir=$name/work" $name/root
mkdir -p "/sys/fs/cgroup$cgroup"
echo $$ > "/sys/fs/cgroup$cgroup/cgroup.procs"
for boot in $(seq ${REBOOTS_MAX}); do
  systemd-nspawn --boot --register=no --keep-unit --directory $name/root --machine $name \
    --network-namespace-path /run/netns/$network --bind "$PWD/backup:${SHARED_ARCHIVE.pathname}" \
    --resolv-conf=off --timezone=off --link-journal=no --console=read-only && exit
  [ $? = 133 ]
done`;

interface Settings {
  readonly layers: readonly string[];
  /** The parent of the machines' control groups, relative to `CGROUPS`. */
  readonly cgroup: string;
}

const CGROUPS = existsSync("/sys/fs/cgroup/unified") ? "/sys/fs/cgroup/unified" : "/sys/fs/cgroup";

const ip = (line: string) => execFileSync("ip", line.split(" "), { stdio: "pipe" });
const numberOf = (name: string) => HOSTS.indexOf(name) + 10;

export class Machines {
  readonly dir: string;
  /** The network namespace of the switch, which has the host name `s3`. */
  readonly network: string;
  readonly #settings: Settings;
  #isRemoved = false;

  constructor(dir: string) {
    this.dir = dir;
    this.network = basename(dir);
    this.#settings = JSON.parse(readFileSync(join(dir, "settings.json"), "utf8"));
  }

  /** @param dir an empty directory with a unique name */
  static create(dir: string, layers: readonly string[]): Machines {
    const own = /^0::(.*)/m.exec(readFileSync("/proc/self/cgroup", "utf8"))?.[1] ?? "/";
    const settings: Settings = { layers, cgroup: join(own, basename(dir)) };
    writeFileSync(join(dir, "settings.json"), JSON.stringify(settings));
    for (const name of ["shared/etc", "backup"]) mkdirSync(join(dir, name), { recursive: true });
    const hosts = HOSTS.map((name) => `10.0.0.${numberOf(name)} ${name}\n`).join("");
    writeFileSync(join(dir, "shared/etc/hosts"), `127.0.0.1 localhost\n10.0.0.1 s3\n${hosts}`);
    return new Machines(dir);
  }

  createNetwork(): void {
    ip(`netns add ${this.network}`);
    ip(`-n ${this.network} link add switch address 02:00:00:00:00:01 up type bridge`);
    ip(`-n ${this.network} address add 10.0.0.1/24 dev switch`);
  }

  /** The directory with all files that differ from the image. */
  disk(name: string): string {
    return join(this.dir, name, "disk");
  }

  isOn(name: string): boolean {
    const events = join(this.#cgroup(name), "cgroup.events");
    return existsSync(events) && readFileSync(events, "utf8").includes("populated 1");
  }

  async powerOn(name: string): Promise<void> {
    if (this.isOn(name)) return this.untilBooted(name);
    await this.powerOff(name);
    if (this.#isRemoved) throw new Error("the machines have been removed");
    const [network, number] = [`${this.network}-${name}`, numberOf(name)];
    const peer = `peer name ${name} netns ${this.network}`;
    ip(`netns add ${network}`);
    ip(`-n ${network} link set lo up`);
    ip(`-n ${network} link add eth0 address 02:00:00:00:00:${number} up type veth ${peer}`);
    ip(`-n ${network} address add 10.0.0.${number}/24 dev eth0`);
    ip(`-n ${this.network} link set ${name} master switch up`);
    mkdirSync(join(this.disk(name), "etc"), { recursive: true });
    writeFileSync(join(this.disk(name), "etc/hostname"), `${name}\n`);
    const { cgroup, layers } = this.#settings;
    const argv = [name, join(cgroup, name), network, layers.join(":")];
    const log = openSync(join(this.dir, name, "console.log"), "a");
    spawn("unshare", ["--mount", "sh", "-ec", BOOT, "boot", ...argv], {
      cwd: this.dir,
      detached: true,
      stdio: ["ignore", log, log],
    }).unref();
    await this.untilBooted(name);
  }

  /** Cuts the network first, so that peers see no closed connections. The page cache survives. */
  async powerOff(name: string): Promise<void> {
    const [network, cgroup] = [`${this.network}-${name}`, this.#cgroup(name)];
    if (!existsSync(`/run/netns/${network}`)) return;
    spawnSync("ip", ["-n", this.network, "link", "del", name]);
    if (existsSync(cgroup)) {
      writeFileSync(join(cgroup, "cgroup.kill"), "1");
      await until(
        () => !this.isOn(name),
        () => `${name} does not stop`,
      );
      removeCgroup(cgroup);
    }
    ip(`netns del ${network}`);
  }

  /** Powers a machine off, and erases its disk. */
  async erase(name: string): Promise<void> {
    await this.powerOff(name);
    rmSync(join(this.dir, name), { recursive: true, force: true });
  }

  /** The process id of the machine's systemd, or null. It changes with each boot. */
  initOf(name: string): string | null {
    const procs = join(this.#cgroup(name), "payload/init.scope/cgroup.procs");
    try {
      return /\d+/.exec(readFileSync(procs, "utf8"))?.[0] ?? null;
    } catch {
      return null;
    }
  }

  async untilBooted(name: string): Promise<void> {
    const query = "systemctl is-system-running --wait || true";
    const isBooted = async () =>
      /^(running|degraded)/.test(await this.run(name, query).catch(() => ""));
    const log = () => readFileSync(join(this.dir, name, "console.log"), "utf8").slice(-2_000);
    await until(isBooted, () => `${name} does not boot:\n${log()}`, BOOT_MS_MAX);
  }

  /** Starts a shell script as root, without any of this process's variables. */
  start(name: string, script: string, stdio: "pipe" | "inherit") {
    const init = this.initOf(name);
    if (init === null) throw new Error(`${name} is off`);
    const env = ["env", "-i", "HOME=/root", "PATH=/usr/local/bin:/usr/sbin:/usr/bin"];
    const shell = ["bash", "-c", `cd ${PROJECT} 2>/dev/null || cd\n${script}`];
    return spawn("nsenter", ["--target", init, "--all", "--root", ...env, ...shell], { stdio });
  }

  /** Runs a script, and returns its output. @throws Error at the first command that fails */
  async run(name: string, script: string, input = ""): Promise<string> {
    const child = this.start(name, `set -eo pipefail\n${script}`, "pipe");
    let [out, err] = ["", ""];
    child.stdin?.on("error", () => {}).end(input);
    child.stdout?.on("data", (chunk) => (out += chunk));
    child.stderr?.on("data", (chunk) => (err += chunk));
    const signal = AbortSignal.timeout(COMMAND_MS_MAX);
    const [code] = await once(child, "close", { signal }).catch(() => ["a timeout"]);
    if (code !== 0) throw new Error(`${name}: ${script}\nended with ${code}:\n${out}${err}`);
    return out;
  }

  async remove(): Promise<void> {
    this.#isRemoved = true;
    await Promise.all(HOSTS.map((name) => this.powerOff(name)));
    if (existsSync(this.#cgroup(""))) removeCgroup(this.#cgroup(""));
    if (existsSync(`/run/netns/${this.network}`)) ip(`netns del ${this.network}`);
    rmSync(this.dir, { recursive: true, force: true });
  }

  #cgroup(name: string): string {
    return join(CGROUPS, this.#settings.cgroup, name);
  }
}

function removeCgroup(path: string): void {
  execFileSync("find", [path, "-depth", "-type", "d", "-delete"]);
}
