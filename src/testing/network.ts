/**
 * The network of a test cluster: a proxy for each direction between two nodes, which can be cut and
 * slowed down.
 *
 * The proxies run in a worker thread, so that a test that is busy or paused in a debugger does not
 * trigger an election. Nodes are configured with each other's real addresses, and node-preload.ts
 * redirects them to the proxies. Clients connect to the nodes directly.
 */

import { mkdtempSync, renameSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Worker } from "node:worker_threads";
import { removeDirectory } from "../std/files.ts";
import { threadOptions } from "../std/own-environment.ts";
import { packageFile } from "../std/package-files.ts";
import type {
  LinkEnds,
  LinkState,
  NetworkAnswer,
  NetworkCommand,
  NetworkRequest,
} from "./network-thread.ts";
import { LINKS_FILE, LINKS_OF, type LinkPorts, PRELOAD, TEMPORARY } from "./node-preload.ts";

const THREAD = packageFile("dist/testing/network-thread.js");

const HEALED: LinkState = { isCut: false, delayMs: 0, stallChance: 0 };

interface Waiter {
  readonly resolve: (ports: readonly number[]) => void;
  readonly reject: (error: Error) => void;
}

export class Network {
  readonly #thread = new Worker(THREAD, threadOptions(THREAD));
  readonly #waiting = new Map<number, Waiter>();
  #requests = 0;
  /** Why the network can no longer be used. */
  #ended: Error | null = null;
  /** Port of each node. */
  readonly #nodes = new Map<number, number>();
  readonly #cuts = new Set<string>();
  readonly #directory = mkdtempSync(join(tmpdir(), "balsa-links-"));
  readonly #file = join(this.#directory, "links.json");
  readonly #ports: { [from: number]: { [port: number]: number } } = {};

  constructor() {
    this.#thread.on("message", ({ id, ports, error }: NetworkAnswer) => {
      const waiter = this.#waiting.get(id);
      this.#waiting.delete(id);
      // An idle network does not keep the test's process alive.
      if (this.#waiting.size === 0 && this.#ended === null) this.#thread.unref();
      if (error === null) waiter?.resolve(ports);
      else waiter?.reject(new Error(error));
    });
    this.#thread.on("error", (error) => this.#end(error));
    this.#thread.on("exit", (status) =>
      this.#end(new Error(`the network thread exited with status ${status}`)),
    );
  }

  /** Opens links between a node and all previously added nodes. Call it before the node starts. */
  async add(id: number, port: number): Promise<void> {
    for (const [other, otherPort] of this.#nodes) {
      const ends = { from: other, to: id };
      const [inward = 0] = await this.#request([ends], { kind: "open", port });
      const back = { from: id, to: other };
      const [outward = 0] = await this.#request([back], { kind: "open", port: otherPort });
      this.#ports[other] = { ...this.#ports[other], [port]: inward };
      this.#ports[id] = { ...this.#ports[id], [otherPort]: outward };
    }
    this.#nodes.set(id, port);
    const next = `${this.#file}.next`;
    writeFileSync(next, JSON.stringify(this.#ports satisfies LinkPorts));
    renameSync(next, this.#file);
  }

  /** Removes a node that has exited, so that its ID can be reused. */
  remove(id: number): void {
    const port = this.#nodes.get(id) ?? 0;
    this.#nodes.delete(id);
    delete this.#ports[id];
    for (const ports of Object.values(this.#ports)) delete ports[port];
  }

  /**
   * Returns the environment variables that make a node use its links.
   *
   * @param temporary a directory that the node removes if this process is killed
   */
  environment(id: number, given: string | undefined, temporary: string | null): NodeJS.ProcessEnv {
    const options = [PRELOAD, given ?? ""].join(" ").trim();
    return {
      NODE_OPTIONS: options,
      [LINKS_FILE]: this.#file,
      [LINKS_OF]: `${id}`,
      [TEMPORARY]: JSON.stringify([this.#directory, ...(temporary === null ? [] : [temporary])]),
    };
  }

  get ids(): readonly number[] {
    return [...this.#nodes.keys()];
  }

  /** Returns the links that match a predicate. */
  links(holds: (from: number, to: number) => boolean = () => true): LinkEnds[] {
    const all = this.ids.flatMap((from) => this.ids.map((to) => ({ from, to })));
    return all.filter(({ from, to }) => from !== to && holds(from, to));
  }

  /** Whether the links between two nodes are intact in both directions. */
  connects(one: number, other: number): boolean {
    return !this.#cuts.has(`${one} ${other}`) && !this.#cuts.has(`${other} ${one}`);
  }

  /** Whether any link is cut. */
  get isCut(): boolean {
    return this.#cuts.size > 0;
  }

  async change(links: readonly LinkEnds[], state: LinkState): Promise<void> {
    for (const { from, to } of links) {
      if (state.isCut === true) this.#cuts.add(`${from} ${to}`);
      if (state.isCut === false) this.#cuts.delete(`${from} ${to}`);
    }
    await this.#request(links, { kind: "change", state });
  }

  /** Removes all cuts and delays. */
  async heal(): Promise<void> {
    await this.change(this.links(), HEALED);
  }

  /** Breaks all connections on the given links, even if the links are cut. */
  async reset(links: readonly LinkEnds[]): Promise<void> {
    await this.#request(links, { kind: "reset" });
  }

  /**
   * Accepts or refuses connections to a node. Refusing them simulates a host on which the process
   * has exited.
   */
  async listening(id: number, isListening: boolean): Promise<void> {
    const inward = this.links((_, to) => to === id);
    await this.#request(inward, { kind: isListening ? "accept" : "refuse" });
  }

  async close(): Promise<void> {
    this.cleanUp();
    this.#end(new Error("the test cluster is stopped"));
    this.#thread.ref();
    await this.#thread.terminate();
  }

  /** Removes the links file. Safe to call while the process is exiting. */
  cleanUp(): void {
    removeDirectory(this.#directory);
  }

  #request(links: readonly LinkEnds[], command: NetworkCommand): Promise<readonly number[]> {
    if (this.#ended !== null) return Promise.reject(this.#ended);
    this.#requests += 1;
    const id = this.#requests;
    return new Promise((resolve, reject) => {
      this.#waiting.set(id, { resolve, reject });
      this.#thread.ref();
      this.#thread.postMessage({ id, links, command } satisfies NetworkRequest);
    });
  }

  #end(error: Error): void {
    this.#ended ??= error;
    for (const { reject } of this.#waiting.values()) reject(error);
    this.#waiting.clear();
  }
}
