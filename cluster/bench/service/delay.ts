/**
 * A slow network or a slow disk, simulated by a library that is preloaded into the clients and all
 * servers (delay.cc).
 *
 * Unlike netem or device-mapper, this needs neither root nor kernel modules, and it does not affect
 * other processes.
 */

import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import type { System } from "./system-client.ts";

/** The added round-trip time, or the duration of a sync. */
const DELAY_MS = 1;
/** Long enough that an operation does not take this long by itself. */
const PROBE_MS = 25;

/**
 * How many delays an operation must wait for. A write needs one round trip to the leader and one to
 * a follower.
 */
const WAITS = { network: { read: 1, insert: 2 }, disk: { read: 0, insert: 1 } };

export class Delay {
  /** The environment variables that load the library. */
  readonly env: { readonly LD_PRELOAD: string; readonly BENCH_DELAYS: string };
  readonly #kind: keyof typeof WAITS;

  /** Compiles the library into `dir`. It has no effect until `start` is called. */
  constructor(kind: keyof typeof WAITS, dir: string) {
    if (process.platform !== "linux") throw new Error(`the ${kind} condition requires Linux`);
    this.#kind = kind;
    this.env = { LD_PRELOAD: join(dir, "delay.so"), BENCH_DELAYS: join(dir, "delays") };
    const flags = ["-std=c++17", "-O2", "-shared", "-fPIC", "-pthread"];
    execFileSync("c++", [
      ...flags,
      "-o",
      this.env.LD_PRELOAD,
      join(import.meta.dirname, "delay.cc"),
      "-ldl",
    ]);
    writeFileSync(this.env.BENCH_DELAYS, new Int32Array(2));
  }

  /**
   * Turns the delay on, and returns a sentence for each system with its latencies before and after.
   *
   * @throws Error if a system bypasses the library, which shows when the delay is briefly made much
   *   longer
   */
  async start(systems: readonly System[], seconds: number): Promise<string[]> {
    const before = [];
    for (const system of systems) before.push(await medianLatencies(system, seconds));
    this.#set(PROBE_MS);
    for (const system of systems) {
      for (const operation of ["read", "insert"] as const) {
        const fastest = Math.min(...(await system.call("latencies", operation, 5)));
        const expected = WAITS[this.#kind][operation] * PROBE_MS;
        if (fastest >= expected) continue;
        const took = `${operation} took ${fastest.toFixed(2)} ms instead of at least ${expected} ms`;
        throw new Error(`the ${this.#kind} delay does not affect ${system.name}: ${took}`);
      }
    }
    this.#set(DELAY_MS);
    const notes = [];
    for (const [at, system] of systems.entries()) {
      const change = `${await medianLatencies(system, seconds)} with the delay, and ${before[at]} without`;
      notes.push(`${system.name}: a single read and a single insert take ${change}.`);
    }
    return notes;
  }

  #set(ms: number): void {
    const microseconds = this.#kind === "network" ? [ms * 500, 0] : [0, ms * 1_000];
    writeFileSync(this.env.BENCH_DELAYS, new Int32Array(microseconds), { flag: "r+" });
  }
}

async function medianLatencies(system: System, seconds: number): Promise<string> {
  const read = await system.call("load", "read", 1, seconds);
  const insert = await system.call("load", "insert", 1, seconds);
  return `${read.p50Ms} and ${insert.p50Ms} ms`;
}
