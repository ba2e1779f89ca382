/**
 * Subjects a cluster under load to random membership changes, kills and lost disks.
 *
 * It never damages more disks than the cluster can survive.
 */

import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import {
  BalsaError,
  type ConnectOptions,
  type Database,
  type MemberStatus,
} from "../../../src/client/index.ts";
import { readFileContent } from "../../../src/engine/shared/content/content-digest.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { randomOf } from "../runner/random.ts";
import { damageLog } from "./damage.ts";

const MEMBERS_MIN = 3;
const MEMBERS_MAX = 5;
/** The time limit for a new or returning node to become a voter. */
const VOTER_MS_MAX = 90_000;

export type Action = "kill" | "wipe" | "damage" | "grow" | "shrink" | "transfer";

export class Churn {
  readonly cluster: TestCluster;
  /** A log of the actions. */
  readonly done: string[] = [];
  readonly counts: Record<Action, number> = {
    kill: 0,
    wipe: 0,
    damage: 0,
    grow: 0,
    shrink: 0,
    transfer: 0,
  };
  readonly #random: () => number;
  readonly #restarts: Promise<void>[] = [];

  private constructor(cluster: TestCluster, seed: number) {
    this.cluster = cluster;
    this.#random = randomOf(seed);
  }

  static async start(seed: number): Promise<Churn> {
    const cluster = await TestCluster.start({ nodes: MEMBERS_MIN, directConnections: true });
    await cluster.ready();
    return new Churn(cluster, seed);
  }

  get ids(): readonly number[] {
    return [1, 2, 3];
  }

  /** Ignores `only`, because that node may be removed. */
  connect({
    only: _only,
    ...options
  }: Partial<ConnectOptions> & { readonly only?: number }): Database {
    return this.cluster.connect(options);
  }

  async members(): Promise<readonly MemberStatus[]> {
    return (await this.cluster.admin.leader()).members;
  }

  /**
   * Performs one action. Unless the action is a kill, it resolves only when all voters are back.
   */
  async act(action: Action = this.#draw()): Promise<void> {
    const began = performance.now();
    const what = await this.#perform(action);
    if (what === "") return;
    this.counts[action] += 1;
    this.done.push(`${what} (${((performance.now() - began) / 1_000).toFixed(1)} s)`);
  }

  #draw(): Action {
    const actions: readonly Action[] = [
      "kill",
      "kill",
      "kill",
      "wipe",
      "wipe",
      "damage",
      "grow",
      "grow",
      "shrink",
      "shrink",
      "transfer",
    ];
    return actions[Math.floor(this.#random() * actions.length)] as Action;
  }

  async #perform(action: Action): Promise<string> {
    if (action === "kill") return this.#kill();
    // The other actions need a majority with intact disks, even if a node is killed in the
    // meantime.
    await this.settled();
    const members = await this.members();
    const victim = members[Math.floor(this.#random() * members.length)] as MemberStatus;
    switch (action) {
      case "wipe":
        return this.#wipe(victim.id);
      case "damage":
        return this.#damage(victim.id);
      case "grow": {
        if (members.length >= MEMBERS_MAX) return "";
        const { id } = await this.cluster.add();
        return `added node ${id}`;
      }
      case "shrink":
        if (members.length <= MEMBERS_MIN) return "";
        await this.cluster.remove(victim.id);
        removeDirectory(this.cluster.node(victim.id).dir);
        return `removed node ${victim.id}`;
      case "transfer":
        return this.#transfer();
    }
  }

  /**
   * On a busy machine, the transfer may not complete within its one-second limit. The old leader
   * then stays in office.
   */
  async #transfer(): Promise<string> {
    try {
      return `transferred to node ${await this.cluster.admin.transferLeadership()}`;
    } catch (error) {
      if (!(error instanceof BalsaError) || error.code !== "UNAVAILABLE") throw error;
      return `not transferred: ${error.message}`;
    }
  }

  /** Does not wait for the restart, so that the next action overlaps with it. */
  async #kill(): Promise<string> {
    const members = await this.members();
    const running = members.filter(({ id }) => this.cluster.node(id).pid !== null);
    const victim = running[Math.floor(this.#random() * running.length)];
    if (victim === undefined) return "";
    const node = this.cluster.node(victim.id);
    await node.kill();
    const awayMs = 100 + this.#random() * 1_500;
    this.#restarts.push(pause(awayMs).then(() => node.start()));
    return `killed node ${victim.id}`;
  }

  async #wipe(id: number): Promise<string> {
    const node = this.cluster.node(id);
    await node.kill();
    removeDirectory(node.dir);
    node.start();
    await this.cluster.voter(id, VOTER_MS_MAX);
    return `emptied the disk of node ${id}`;
  }

  /** Corrupts the middle of a node's log, so that the node sets the log aside at startup. */
  async #damage(id: number): Promise<string> {
    const node = this.cluster.node(id);
    await node.kill();
    damageLog(join(node.dir, "log"), this.#random);
    node.start();
    await this.cluster.voter(id, VOTER_MS_MAX);
    return `damaged the log of node ${id}`;
  }

  /** Waits until every member is running, connected and a voter. */
  async settled(): Promise<void> {
    await Promise.all(this.#restarts.splice(0));
    await this.cluster.until("the members did not settle", VOTER_MS_MAX, async () => {
      const members = await this.members();
      return members.every(({ role, connected }) => role === "voter" && connected) || null;
    });
  }

  /** Stops the nodes once all have applied everything, and returns the digest of each database. */
  async contents(): Promise<string[]> {
    await this.settled();
    const members = await this.members();
    await this.cluster.until("the members did not catch up", VOTER_MS_MAX, async () => {
      const { nodes } = await this.cluster.admin.status();
      const found = nodes.flatMap(({ status }) => status ?? []);
      const own = found.filter(({ id }) => members.some((member) => member.id === id));
      const newest = Math.max(...own.map(({ lastIndex }) => lastIndex));
      const isDone = own.every(({ appliedIndex }) => appliedIndex === newest);
      return (own.length === members.length && isDone) || null;
    });
    await this.cluster.stopNodes();
    return members.map(({ id }) => {
      return readFileContent(join(this.cluster.node(id).dir, "main.db")).digest;
    });
  }
}
