/**
 * Simulates machines with their own host names and IP addresses, using network namespaces. Requires
 * root and iproute2.
 */

import { execFileSync } from "node:child_process";
import { mkdtempSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { removeDirectory } from "../../../src/std/files.ts";
import { RunningCommand } from "../../cli/command.ts";

const ip = (...argv: string[]) => execFileSync("ip", argv, { stdio: "pipe" });

/**
 * Runs a program in namespace $1 with $2 as its /etc/hosts. `ip netns exec` gives it a mount
 * namespace of its own.
 */
const ENTER = `namespace=$1 hosts=$2; shift 2
exec ip netns exec "$namespace" sh -c 'mount --bind "$0" /etc/hosts && exec env "$@"' "$hosts" "$@"
`;

export class Machines {
  readonly dir = mkdtempSync(join(tmpdir(), "balsa-machines-"));
  readonly #bridge = `balsa-${process.pid}`;
  readonly #addresses = new Map<string, string>();
  readonly #namespaces = new Map<string, string>();
  #lastAddress = 0;

  constructor(names: readonly string[]) {
    writeFileSync(join(this.dir, "enter.sh"), ENTER);
    writeFileSync(this.#hosts, "");
    ip("netns", "add", this.#bridge);
    ip("-n", this.#bridge, "link", "add", "bridge", "type", "bridge");
    ip("-n", this.#bridge, "link", "set", "bridge", "up");
    for (const [at, name] of names.entries()) {
      const namespace = `${this.#bridge}-${at}`;
      this.#namespaces.set(name, namespace);
      ip("netns", "add", namespace);
      ip("-n", namespace, "link", "set", "lo", "up");
      const peer = ["peer", "name", `port${at}`, "netns", this.#bridge];
      ip("-n", namespace, "link", "add", "eth0", "type", "veth", ...peer);
      ip("-n", this.#bridge, "link", "set", `port${at}`, "master", "bridge", "up");
      ip("-n", namespace, "link", "set", "eth0", "up");
    }
  }

  /** Gives a machine a previously unused address, to which its host name resolves from now on. */
  changeAddress(name: string): void {
    this.#lastAddress += 1;
    const address = `10.0.0.${this.#lastAddress}`;
    ip("-n", this.#namespaceOf(name), "address", "flush", "dev", "eth0");
    ip("-n", this.#namespaceOf(name), "address", "add", `${address}/24`, "dev", "eth0");
    this.#addresses.set(name, address);
    const lines = [...this.#addresses].map(([host, at]) => `${at} ${host}\n`);
    writeFileSync(this.#hosts, lines.join(""));
  }

  /** Limits what a machine sends and what it receives to 2 Mbit/s each, with a queue of 100 ms. */
  slowDown(name: string): void {
    const port = `port${[...this.#namespaces.keys()].indexOf(name)}`;
    const limit = ["root", "tbf", "rate", "2mbit", "burst", "8kb", "latency", "100ms"];
    execFileSync("tc", ["-n", this.#namespaceOf(name), "qdisc", "add", "dev", "eth0", ...limit]);
    execFileSync("tc", ["-n", this.#bridge, "qdisc", "add", "dev", port, ...limit]);
  }

  /** `env` holds variables to set in addition to those of this process. */
  run(name: string, env: Readonly<Record<string, string>>, argv: readonly string[]) {
    const variables = Object.entries(env).map(([key, value]) => `${key}=${value}`);
    const command = [this.#namespaceOf(name), this.#hosts, ...variables, ...argv];
    const main = join(this.dir, "enter.sh");
    return new RunningCommand(command, "ignore", { node: "/bin/sh", main });
  }

  /** Must be called after all processes have exited. */
  remove(): void {
    for (const namespace of [...this.#namespaces.values(), this.#bridge]) {
      ip("netns", "del", namespace);
    }
    removeDirectory(this.dir);
  }

  get #hosts(): string {
    return join(this.dir, "hosts");
  }

  #namespaceOf(name: string): string {
    const namespace = this.#namespaces.get(name);
    if (namespace === undefined) throw new Error(`no machine ${name}`);
    return namespace;
  }
}
