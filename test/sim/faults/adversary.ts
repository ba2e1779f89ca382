/**
 * Injects faults at random times. The seed determines which kinds of fault are used.
 *
 * Each fault has its own random stream, so that a failing seed can be rerun with some faults
 * removed.
 */

import { Prng } from "../prng.ts";
import type { World } from "../world.ts";
import { breakDatabase } from "./database-faults.ts";
import { deposeLeased } from "./lease-faults.ts";
import { clog, cut, heal, redeliver, reset, slowLink, storm } from "./network-faults.ts";
import { deposeProbed } from "./probe-faults.ts";
import { clock, crash, pause, wipe } from "./process-faults.ts";
import {
  changeData,
  failDisk,
  fillDisk,
  garble,
  hangDisk,
  restoreOlderCopy,
  rot,
  slowDisk,
} from "./storage-faults.ts";
import type { Strike } from "./strike.ts";
import { upgrade } from "./upgrades.ts";

const FAULTS = {
  crash,
  pause,
  clock,
  wipe,
  upgrade,
  cut,
  heal,
  storm,
  clog,
  "slow-link": slowLink,
  redeliver,
  reset,
  "slow-disk": slowDisk,
  "hang-disk": hangDisk,
  "full-disk": fillDisk,
  "failing-disk": failDisk,
  rot,
  garble,
  "change-data": changeData,
  "older-copy": restoreOlderCopy,
  "break-database": breakDatabase,
  depose: (strike: Strike) => (strike.world.readLease ? deposeLeased : deposeProbed)(strike),
} as const;

export type FaultKind = keyof typeof FAULTS;
export const FAULT_KINDS = Object.keys(FAULTS) as FaultKind[];

/** The kinds that `--without` accepts. */
export const OPTIONAL: readonly string[] = [...FAULT_KINDS, "operator"];

/** The relative frequency of each kind. The default is 1. */
const WEIGHTS: { readonly [kind in FaultKind]?: number } = {
  crash: 6,
  cut: 5,
  heal: 3,
  pause: 2,
  upgrade: 2,
  "change-data": 3,
  "older-copy": 2,
  storm: 2,
  depose: 2,
  "break-database": 8,
};
/** The kinds that every seed uses. */
const ALWAYS: ReadonlySet<FaultKind> = new Set(["crash", "heal"]);

export interface Choice {
  /** The kinds to use. By default, the seed decides. */
  readonly kinds?: readonly FaultKind[];
  /** Kinds that are left out. */
  readonly without?: ReadonlySet<string>;
  /** The numbers of the faults to inject, starting at 1. By default, all are injected. */
  readonly only?: ReadonlySet<number>;
}

export class Adversary {
  /** The injected faults, in order. */
  readonly struck: { readonly number: number; readonly kind: FaultKind }[] = [];
  readonly #world: World;
  readonly #seed: number;
  readonly #random: Prng;
  readonly #choice: Choice;
  readonly #deck: readonly FaultKind[];
  #number = 0;
  #active = true;

  constructor(world: World, seed: number, choice: Choice) {
    this.#world = world;
    this.#seed = seed;
    this.#choice = choice;
    this.#random = new Prng(seed, "faults");
    const kinds = FAULT_KINDS.filter((kind) =>
      kind === "break-database"
        ? world.victim !== null
        : ALWAYS.has(kind) || this.#random.chance(0.6),
    );
    this.#deck = (choice.kinds ?? kinds).flatMap((kind) =>
      Array<FaultKind>(WEIGHTS[kind] ?? 1).fill(kind),
    );
  }

  start(): void {
    this.#plan();
  }

  stop(): void {
    this.#active = false;
  }

  #plan(): void {
    const delayMs = 50 + this.#random.next() * 500;
    const kind = this.#random.pick(this.#deck);
    this.#number += 1;
    const number = this.#number;
    this.#world.scheduler.after(delayMs, () => {
      if (!this.#active) return;
      this.#plan();
      const { without, only } = this.#choice;
      if (without?.has(kind) || (only !== undefined && !only.has(number))) return;
      this.#strike(number, kind);
    });
  }

  #strike(number: number, kind: FaultKind): void {
    const { scheduler, trace, lines } = this.#world;
    this.struck.push({ number, kind });
    trace.event(kind, scheduler.nowMs);
    lines.push(`${scheduler.nowMs.toFixed(1)} === strike ${number}: ${kind}`);
    const strike: Strike = {
      world: this.#world,
      random: new Prng(this.#seed, `strike${number}`),
      later: (delayMs, run) => {
        scheduler.after(delayMs, () => {
          if (this.#active) run();
        });
      },
      mend: (delayMs, run) => {
        scheduler.after(delayMs, run);
      },
    };
    FAULTS[kind](strike);
  }
}
