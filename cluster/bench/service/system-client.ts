/**
 * A system under test, whose client runs in a child process (system-main.ts).
 *
 * Clients that shared a process would slow each other down. For example, Balsa's transactions turn
 * on async context tracking, which makes every promise more expensive before Node 24.
 */

import { type ChildProcess, fork } from "node:child_process";
import { once } from "node:events";
import { usageOfTree } from "../processes.ts";
import type { Methods, SystemSpec } from "./system-main.ts";
import type { Driver } from "./workloads.ts";

export class System {
  readonly name: string;
  /** Resolves once the cluster is loaded and running. */
  readonly started: Promise<Pick<Driver, "version" | "lacks">>;
  readonly #child: ChildProcess;
  readonly #exited: Promise<unknown>;

  constructor(name: string, spec: SystemSpec, env: NodeJS.ProcessEnv) {
    this.name = name;
    const main = new URL("system-main.ts", import.meta.url);
    this.#child = fork(main, [JSON.stringify(spec)], { env: { ...process.env, ...env } });
    this.#exited = once(this.#child, "exit");
    this.started = this.#response();
  }

  /** Calls a method in the child process. Calls must not overlap. */
  call<Name extends keyof Methods>(name: Name, ...args: Parameters<Methods[Name]>) {
    this.#child.send([name, ...args], () => {});
    return this.#response<Awaited<ReturnType<Methods[Name]>>>();
  }

  /** The CPU time of the client and its descendants so far, in microseconds. It needs Linux. */
  get cpuUs(): number {
    return usageOfTree(this.#child.pid ?? 0).cpuUs;
  }

  async stop(): Promise<void> {
    this.#child.kill();
    await this.#exited;
  }

  async #response<T>(): Promise<T> {
    const message = await Promise.race([
      once(this.#child, "message"),
      this.#exited.then(() => null),
    ]);
    if (message === null) throw new Error(`${this.name} failed; its error is printed above`);
    return message[0][0];
  }
}
