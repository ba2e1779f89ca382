/** The cluster of `make grown`: nodes with default settings, and the commands that operate them. */

import { execFile } from "node:child_process";
import { lstatSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { descendantsOf, pssMib } from "../../cluster/bench/processes.ts";
import { ClusterAdmin } from "../../src/client/index.ts";
import { NodeProcess } from "../../src/server/node-process.ts";
import { MAIN } from "../cli/command.ts";

const POLL_MS = 200;

export interface SiteOptions {
  readonly dir: string;
  /** The port of node 1. The next three must be free too. */
  readonly port: number;
  /** Further flags for `balsa serve`. */
  readonly args: readonly string[];
  /** The time limit for each command and each wait. */
  readonly limitMs: number;
}

export class Site {
  readonly options: SiteOptions;
  admin: ClusterAdmin;
  /** The running nodes, by id. */
  readonly nodes = new Map<number, NodeProcess>();
  members = [1, 2, 3];

  constructor(options: SiteOptions) {
    this.options = options;
    this.admin = new ClusterAdmin({ endpoints: this.endpoints });
  }

  /** Updates the endpoints, as an operator does after a change of members. */
  setMembers(ids: number[]): void {
    this.members = ids;
    this.admin.close();
    this.admin = new ClusterAdmin({ endpoints: this.endpoints });
  }

  get endpoints(): string[] {
    return this.members.map((id) => this.addressOf(id));
  }

  addressOf(id: number): string {
    return `127.0.0.1:${this.options.port + id - 1}`;
  }

  path(...names: string[]): string {
    return join(this.options.dir, ...names);
  }

  /** Starts a node. One that is not a member yet waits to be added. */
  start(id: number): void {
    const { members, options } = this;
    const peers = members.includes(id)
      ? new Map(members.map((peer) => [peer, this.addressOf(peer)]))
      : null;
    const files = { dir: this.path(`node${id}`), log: this.path(`node${id}.log`) };
    const { args } = options;
    const node = new NodeProcess({ id, endpoint: this.addressOf(id), ...files, peers, args });
    this.nodes.set(id, node);
    node.start();
  }

  async stop(id: number): Promise<void> {
    await this.nodes.get(id)?.stop();
    this.nodes.delete(id);
  }

  /** Runs a command. @throws Error with its output if it fails */
  async balsa(...argv: string[]): Promise<void> {
    const { dir, limitMs: timeout } = this.options;
    const env = { ...process.env, BALSA_ENDPOINTS: this.endpoints.join(), TMPDIR: dir };
    await promisify(execFile)(process.execPath, [MAIN, ...argv], { env, timeout }).catch(
      ({ stdout, stderr }) => {
        throw new Error(`balsa ${argv.join(" ")} has failed:\n${stdout}${stderr}`);
      },
    );
  }

  /** Polls until `isDone` returns true without throwing. @throws Error after the time limit */
  async until(what: string, isDone: () => boolean | Promise<boolean>): Promise<void> {
    let cause: unknown;
    for (
      const endMs = Date.now() + this.options.limitMs;
      Date.now() < endMs;
      await sleep(POLL_MS)
    ) {
      const dead = [...this.nodes.values()].find(({ pid }) => pid === null);
      if (dead !== undefined) throw new Error(`node ${dead.id} has ended: ${await dead.exited}`);
      try {
        if (await isDone()) return;
      } catch (error) {
        cause = error;
      }
    }
    throw new Error(`timed out waiting until ${what}`, { cause });
  }

  /** Waits until `balsa status` would succeed, and all nodes have applied the earlier writes. */
  async healthy(): Promise<void> {
    let index: number | undefined;
    await this.until("the cluster is healthy", async () => {
      index ??= (await this.admin.leader()).commitIndex;
      const { nodes, problems } = await this.admin.status();
      if (problems.length > 0) throw new Error(problems.map(({ message }) => message).join("; "));
      // The applied index passes a long write while a side writer is still running it.
      const current = nodes.filter(
        ({ status }) =>
          (status?.appliedIndex ?? -1) >= (index ?? 0) && status?.longWrite === undefined,
      );
      return current.length >= this.members.length;
    });
  }

  /** Returns the most memory and disk space that one node is using, with all of its processes. */
  usage(): { memoryBytes: number; diskBytes: number } {
    const nodes = [...this.nodes.values()];
    const memoryOf = ({ pid }: NodeProcess) =>
      pid === null ? 0 : descendantsOf(pid).reduce((sum, each) => sum + pssMib(each) * 2 ** 20, 0);
    return {
      memoryBytes: Math.max(...nodes.map(memoryOf)),
      diskBytes: Math.max(...nodes.map(({ dir }) => diskBytesOf(dir))),
    };
  }

  async close(): Promise<void> {
    this.admin.close();
    await Promise.all([...this.nodes.values()].map((node) => node.kill()));
  }
}

function diskBytesOf(path: string): number {
  try {
    const found = lstatSync(path);
    if (!found.isDirectory()) return 512 * found.blocks;
    return readdirSync(path).reduce((sum, name) => sum + diskBytesOf(join(path, name)), 0);
  } catch {
    // The node has just removed it.
    return 0;
  }
}
