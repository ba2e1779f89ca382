/**
 * Runs one seed of the simulator.
 *
 * In the first phase, anything may fail. Then a quorum is repaired and must make progress, and
 * after that all nodes are repaired. Finally, the databases of all nodes are compared.
 */

import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { withDatabaseFile } from "../../src/engine/shared/sqlite/database-file.ts";
import { MAIN } from "../../src/model/databases.ts";
import { encodeCatalogChange } from "../../src/wire/catalog-codec.ts";
import { type InjectedFault, injectFault } from "../support/faults/injected-faults.ts";
import { BlobClient } from "./blob-client.ts";
import { CatalogClient, MainReplacer } from "./catalog-client.ts";
import { demand } from "./checkers/violation.ts";
import { WholeBlobs } from "./checkers/whole-blobs.ts";
import { ClientHistory } from "./client-history.ts";
import { Adversary, type Choice } from "./faults/adversary.ts";
import type { Host } from "./host.ts";
import { ImageClient } from "./image-client.ts";
import { chooseCore, mendAll, mendCore } from "./liveness.ts";
import { ModelStore } from "./model-engine.ts";
import { watchSyncs } from "./named-files.ts";
import { Operator } from "./operator.ts";
import { PipeliningClient } from "./pipelining-client.ts";
import { Prng } from "./prng.ts";
import { ProbingReader } from "./probing-reader.ts";
import { RefusedClient } from "./refused-client.ts";
import type { SimSession } from "./sim-session.ts";
import { SqliteStore } from "./sqlite-store.ts";
import { VictimClient } from "./victim-client.ts";
import { SimClient, type WorkloadParts } from "./workload.ts";
import { World } from "./world.ts";

export const ENGINES = ["model", "sqlite", "databases", "victim", "main"] as const;
export type SimEngineKind = (typeof ENGINES)[number];

export interface SimOptions extends Choice {
  readonly seed: number;
  readonly fault?: InjectedFault;
  /**
   * `model` is fast, `sqlite` uses the real executor, `databases` adds named databases and side
   * writers, and `victim` adds a database that gets broken. With `main`, it is main that gets
   * broken. By default, the seed decides.
   */
  readonly engine?: SimEngineKind;
  /**
   * The length of the fault phase in virtual milliseconds. The default is 12,000, or 4,000 with
   * named databases.
   */
  readonly faultsMs?: number;
  /** The nodes' `--read-lease`. By default, it is on in a quarter of the seeds. */
  readonly readLease?: boolean;
}

export interface SimReport {
  readonly seed: number;
  readonly ok: boolean;
  readonly error: string;
  /** The last log lines of the nodes. */
  readonly lines: readonly string[];
  readonly virtualMs: number;
  readonly steps: number;
  readonly committed: number;
  readonly acknowledged: number;
  readonly reads: number;
  readonly coverage: { readonly [name: string]: number };
  /** The injected faults, in order. */
  readonly strikes: readonly { readonly number: number; readonly kind: string }[];
  /** A hash of all events, which is the same for every run of a seed. */
  readonly trace: string;
}

interface Size {
  /** The possible numbers of founders. */
  readonly founders: readonly number[];
  /**
   * The share of the seeds that change the membership, and how many spare machines they can have.
   */
  readonly changing: number;
  readonly sparesMax: number;
  readonly faultsMs: number;
  /** How many writes prove progress. */
  readonly progressWrites: number;
}

const LARGE: Size = {
  founders: [1, 3, 3, 3, 3, 5, 5],
  changing: 0.5,
  sparesMax: 2,
  faultsMs: 12_000,
  progressWrites: 20,
};
/**
 * Named databases do not affect consensus, and every node opens their files again and again, so
 * their runs are smaller.
 */
const SMALL: Size = {
  founders: [1, 3, 3],
  changing: 0.2,
  sparesMax: 1,
  faultsMs: 4_000,
  progressWrites: 5,
};

/**
 * After the last fault, the writes that prove progress must be acknowledged within this much
 * virtual time.
 */
const PROGRESS_MS = 20_000;
/** The time allowed for repairing modified databases. */
const HEALING_MS = 10_000;
/** The time allowed for all nodes to converge. */
const CONVERGENCE_MS = 30_000;
/** A run with more events is stuck in a loop. Most have fewer than 50,000. */
const STEPS_MAX = 2_000_000;

/**
 * Crashes are simulated by copying files, so the real files can live in memory, where syncs are
 * free.
 */
const MEMORY = "/dev/shm";

/** The databases of the four clients when there are named ones. Two share one. */
const DATABASES = [MAIN, "a", "a", "b"];
const WITHOUT_MAIN = ["b", "a", "a", "b"];
/** The database that gets broken. */
const VICTIMS: { readonly [kind in SimEngineKind]?: string } = { victim: "victim", main: MAIN };
/**
 * Their clients mostly pause between requests, so that less of a run is spent on writes between the
 * faults.
 */
const PACES_MS = [10, 40, 80, 80, 160];
/**
 * Each node keeps its own number of named databases open, because reopening a file must never
 * change a result.
 */
const CACHE_SIZES = [1, 2, 2, 8, 8, 8];

/** On some nodes, a lent file stays behind for long enough to meet reads and snapshots. */
const SIDE_SLOWNESS = [1, 1, 4];

/** Events that are counted by their log lines. */
const LOGGED = [
  ["databases quarantined", "quarantined a database"],
  ["databases fetched", "fetching a quarantined database"],
  ["verdicts on a database", "for an entry of a database"],
] as const;

function engineOf({ engine, seed }: SimOptions): SimEngineKind {
  const broken = seed % 64 === 12 ? "victim" : "main";
  const named = seed % 32 === 28 ? "databases" : seed % 32 === 12 ? broken : "model";
  return engine ?? (seed % 8 === 0 ? "sqlite" : named);
}

export function simulate(options: SimOptions): SimReport {
  const real = engineOf(options) !== "model";
  const parent = existsSync(MEMORY) ? MEMORY : tmpdir();
  const directory = real ? mkdtempSync(join(parent, "balsa-sim-")) : null;
  // The executor measures how long its work takes. Freeze that clock, so that machine load cannot
  // affect the run.
  const { now } = performance;
  performance.now = () => 0;
  const stopWatching = watchSyncs();
  try {
    return new Simulation(options, directory).run();
  } finally {
    stopWatching();
    performance.now = now;
    if (directory !== null) rmSync(directory, { recursive: true, force: true });
  }
}

/** Checks that a wiped node admits no read and reports no lag while it lacks earlier writes. */
function checkWipedNode({ id, life, wipedAt = 0 }: Host): void {
  if (life === null || wipedAt === 0) return;
  const { appliedIndex, lagMs } = life.node.status();
  if (appliedIndex >= wipedAt) return;
  let isServing = lagMs >= 0;
  const read = { consistency: "session", atLeast: 0, maxStalenessMs: 0 } as const;
  life.node.localGate.admit(read, 0, (admission) => {
    isServing ||= admission !== null;
  });
  demand(!isServing, "a wiped node catches up before it serves", () => {
    return `node ${id} was wiped at index ${wipedAt}, and has applied ${appliedIndex}`;
  });
}

class Simulation {
  readonly #options: SimOptions;
  readonly #size: Size;
  readonly #world: World;
  readonly #history = new ClientHistory();
  readonly #adversary: Adversary;
  readonly #operator: Operator | null;
  readonly #clients: readonly SimSession[];
  readonly #catalog: CatalogClient | null;
  readonly #victim: VictimClient | null;
  #images: ImageClient | null = null;
  readonly #parts: WorkloadParts;
  readonly #blobs = new WholeBlobs();

  /** `directory` holds the real database files, and is null for the model. */
  constructor(options: SimOptions, directory: string | null) {
    const { seed } = options;
    this.#options = options;
    const random = new Prng(seed, "shape");
    const victim = VICTIMS[engineOf(options)] ?? null;
    const hasNamed = victim !== null || engineOf(options) === "databases";
    this.#size = hasNamed ? SMALL : LARGE;
    const founders = random.pick(this.#size.founders);
    const hasSpares = random.chance(this.#size.changing);
    const hosts = founders + (hasSpares ? 1 + random.below(this.#size.sparesMax) : 0);
    const makeStore = (id: number, storeRandom: Prng) =>
      directory === null
        ? new ModelStore(storeRandom)
        : new SqliteStore(
            directory,
            id,
            storeRandom,
            new Prng(seed, `cache${id}`).pick(CACHE_SIZES),
            hasNamed ? new Prng(seed, `sides${id}`).pick(SIDE_SLOWNESS) : null,
          );
    const readLease = options.readLease ?? new Prng(seed, "lease").chance(0.25);
    this.#world = new World({ seed, founders, hosts, victim, readLease, makeStore });
    const reader = new ProbingReader(this.#world, new Prng(seed, "probes"));
    this.#adversary = new Adversary(this.#world, seed, options);
    const isOperated = hasSpares && options.without?.has("operator") !== true;
    this.#operator = isOperated ? new Operator(this.#world, new Prng(seed, "operator")) : null;
    let rows = 0;
    const parts: WorkloadParts = {
      ...this.#world,
      random: new Prng(seed, "clients"),
      paceMs: hasNamed ? random.pick(PACES_MS) : 0,
      history: this.#history,
      isSqlite: directory !== null,
      nextRow: () => {
        rows += 1;
        return rows;
      },
      nodes: () => {
        for (const host of this.#world.hosts) checkWipedNode(host);
        return this.#world.running.map(({ node }) => node);
      },
      readProbed: (node, call, sink) => {
        for (const life of this.#world.running)
          if (life.node === node) reader.query(life, call, sink);
      },
      hasMainChanged: () => this.#world.hosts.some(({ store }) => store.hasMainChanged),
      fail: (error) => this.#world.fail(error),
    };
    this.#parts = parts;
    const databases = victim === MAIN ? WITHOUT_MAIN : DATABASES;
    const clients: SimSession[] = databases.map((database, at) => {
      const first = hasNamed ? 5 * databases.indexOf(database) : 0;
      const writeOptions = hasNamed && database !== MAIN ? { database } : undefined;
      return new SimClient(
        { ...parts, writeOptions },
        at + 1,
        [0, 1, 2, 3, 4].map((key) => first + key),
      );
    });
    const names = victim === null || victim === MAIN ? ["a", "b"] : ["a", "b", victim];
    this.#catalog = hasNamed ? new CatalogClient(this.#partsOf("catalog"), names) : null;
    if (this.#catalog !== null) clients.push(this.#catalog);
    this.#victim =
      victim === null
        ? null
        : new VictimClient({ ...this.#partsOf("victim"), writeOptions: { database: victim } });
    if (this.#victim !== null && victim === MAIN && random.chance(0.5))
      clients.push(new MainReplacer(this.#partsOf("replacer"), this.#victim, 1_000));
    if (directory !== null) {
      const home = victim === MAIN ? "held" : MAIN;
      clients.push(new RefusedClient(this.#partsOf("refused"), hasNamed, home));
    }
    // The model has no blobs, and named databases add nothing to their test.
    if (directory !== null && !hasNamed)
      clients.push(new BlobClient(this.#partsOf("blobs"), this.#blobs));
    if (directory !== null && victim === null)
      clients.push(new PipeliningClient(this.#partsOf("pipeline")));
    this.#clients = clients;
    if (hasNamed && victim === null) this.#addImages(clients);
  }

  #addImages(clients: SimSession[]): void {
    this.#images = new ImageClient(this.#partsOf("images"), this.#world);
    clients.push(this.#images);
  }

  /** Returns the parts for a client with its own random stream. */
  #partsOf(stream: string): WorkloadParts {
    return { ...this.#parts, random: new Prng(this.#options.seed, stream) };
  }

  run(): SimReport {
    const { fault } = this.#options;
    const remove = fault && injectFault(fault);
    let error = "";
    try {
      this.#phases();
    } catch (reason) {
      error = reason instanceof Error ? (reason.stack ?? reason.message) : String(reason);
    } finally {
      remove?.();
      for (const { life } of this.#world.hosts) life?.engine.die();
    }
    return this.#report(error);
  }

  #phases(): void {
    const world = this.#world;
    for (const host of world.founders) world.start(host);
    for (const client of this.#clients) client.start();
    this.#victim?.start();
    this.#until(3_000, () => this.#history.acknowledged > 0);
    this.#adversary.start();
    this.#operator?.start();
    this.#until(this.#options.faultsMs ?? this.#size.faultsMs, () => false);
    this.#adversary.stop();
    this.#operator?.stop();
    this.#repairChangedData();
    const random = new Prng(this.#options.seed, "liveness");
    const core = chooseCore(world, random);
    world.lines.push(`=== the core is ${core.map(({ id }) => id).join(", ")}`);
    mendCore(world, core, random);
    this.#mustProgress("a healthy majority makes progress");
    if (core.length < world.hosts.length) world.coverage.add("liveness with a broken minority");
    world.lines.push("=== all nodes are repaired");
    mendAll(world);
    this.#mustProgress("a healthy cluster makes progress");
    // Writes to main count as progress, so the other databases may not have been created yet.
    const isSetUp = () => this.#catalog?.isSettingUp !== true;
    this.#until(PROGRESS_MS, isSetUp);
    demand(isSetUp(), "a healthy cluster creates databases", () => JSON.stringify(this.#indexes()));
    for (const client of this.#clients) client.stop();
    if (this.#victim !== null) this.#healVictim(this.#victim, world.victim ?? MAIN);
    if (this.#images !== null) this.#spreadImages(this.#images);
    // A node that has installed a snapshot serves only after its writer has opened the files.
    const isServing = ({ life }: Host) => life?.node.status().unavailableReason === undefined;
    this.#until(CONVERGENCE_MS, () => this.#isQuiet() && this.#members().every(isServing));
    demand(this.#isQuiet(), "convergence", () => JSON.stringify(this.#indexes()));
    const isSettled = () =>
      this.#isReturned() && this.#isQuiet() && this.#members().every(isServing);
    this.#until(CONVERGENCE_MS, isSettled);
    demand(this.#isReturned(), "every loan ends", () => JSON.stringify(this.#indexes()));
    this.#compareDatabases();
  }

  /**
   * Modified databases must be repaired. The operator replaces those that cannot be repaired
   * automatically, either because the other voters have only copies or because no entry or content
   * check has detected the modification yet.
   */
  #repairChangedData(): void {
    const world = this.#world;
    const changed = () => world.hosts.filter(({ id }) => world.atlas.isDataChanged(id));
    if (changed().length === 0) return;
    world.lines.push("=== changed databases must be repaired");
    mendAll(world);
    this.#until(HEALING_MS, () => changed().length === 0);
    for (const host of changed()) world.replaceByHand(host);
  }

  /**
   * After a single fault, the nodes must repair the victim. After more, an administrator may have
   * to drop or replace it.
   */
  #healVictim(victim: VictimClient, name: string): void {
    const world = this.#world;
    const isInService = () =>
      this.#members().every(({ life }) => life?.engine.health?.quarantined.length === 0);
    const { voters } = world.referee.configurations.last.configuration;
    const mustHeal = world.victimFaults <= 1 && this.#operator === null && voters.length === 3;
    let goal = victim.acknowledged.length + 3;
    const isHealed = () => victim.acknowledged.length >= goal && isInService();
    this.#until(HEALING_MS, isHealed);
    if (!mustHeal && name !== MAIN) {
      victim.stop();
      return this.#drop(name);
    }
    if (!mustHeal) {
      this.#replaceMain(victim);
      goal = victim.acknowledged.length + 3;
      this.#until(HEALING_MS, isHealed);
    }
    victim.stop();
    // A difference that the last write has revealed needs time too.
    this.#until(2_000, () => false);
    this.#until(HEALING_MS, () => isInService() && this.#isQuiet() && this.#isReturned());
    demand(isHealed(), mustHeal ? "one bad copy is repaired" : "a replaced main serves", () =>
      JSON.stringify(world.running.map(({ node }) => node.problems())),
    );
    const path = this.#members()[0]?.store.locate?.(name)?.path ?? "";
    withDatabaseFile(path, { readonly: true }, (file) =>
      victim.check(file.prepare("SELECT number FROM t").pluck().all()),
    );
  }

  /** Every member must get each published image, unless all of its holders have lost it. */
  #spreadImages(images: ImageClient): void {
    const quarantined = () =>
      this.#members().flatMap(({ life }) => life?.engine.health?.quarantined ?? []);
    this.#until(CONVERGENCE_MS, () => this.#isQuiet());
    for (const name of images.lost) this.#drop(name);
    this.#until(HEALING_MS, () => this.#isQuiet() && quarantined().length === 0);
    demand(quarantined().length === 0, "every node gets each image", () =>
      JSON.stringify(quarantined()),
    );
  }

  #replaceMain(victim: VictimClient): void {
    this.#until(CONVERGENCE_MS, () => this.#clients.every(({ busy }) => !busy));
    const replacer = new MainReplacer(this.#partsOf("last replacer"), victim, 0);
    replacer.start();
    this.#until(PROGRESS_MS, () => replacer.replacements > 0);
    replacer.stop();
    demand(replacer.replacements > 0, "a broken main can be replaced", () =>
      JSON.stringify(this.#indexes()),
    );
  }

  #drop(name: string): void {
    const world = this.#world;
    const action = {
      kind: "batch",
      batch: encodeCatalogChange({ verb: "drop", name }),
    } as const;
    const drop = {
      action,
      session: 0,
      sequence: 0,
      acknowledgedThrough: 0,
      user: "",
      timeoutMs: 1_000,
    };
    const isDropped = () =>
      this.#members().every(({ store }) => store.locate?.(name) === undefined);
    for (let attempt = 0; attempt < 40 && !isDropped(); attempt += 1) {
      for (const { node } of world.running) node.execute(drop, { done() {}, failed() {} });
      this.#until(500, () => false);
    }
    demand(isDropped(), "a broken database can be dropped", () => JSON.stringify(this.#indexes()));
  }

  #mustProgress(property: string): void {
    const before = this.#history.acknowledged;
    const { progressWrites } = this.#size;
    const goal = before + progressWrites;
    this.#until(PROGRESS_MS, () => this.#history.acknowledged >= goal);
    demand(this.#history.acknowledged >= goal, property, () => {
      const done = `${this.#history.acknowledged - before} of ${progressWrites} writes`;
      return `${done} within ${PROGRESS_MS} ms; ${JSON.stringify(this.#indexes())}`;
    });
  }

  /** Runs events until the time is up or `done` returns true. */
  #until(ms: number, done: () => boolean): void {
    const { scheduler } = this.#world;
    const end = scheduler.nowMs + ms;
    while (!done() && scheduler.step(end)) {
      if (this.#world.error !== null) throw this.#world.error;
      if (scheduler.steps > STEPS_MAX) {
        throw new Error(`no progress: ${STEPS_MAX} events in ${scheduler.nowMs} virtual ms`);
      }
    }
  }

  #members(): readonly Host[] {
    const { voters, learners } = this.#world.referee.configurations.last.configuration;
    return [...voters, ...learners].map((id) => this.#world.host(id));
  }

  #indexes(): object[] {
    return this.#world.running.map(({ node, view }) => {
      const { voters, outgoing, learners } = view.raft?.status().configuration ?? {};
      return { ...node.status(), members: { voters, outgoing, learners } };
    });
  }

  /**
   * Returns whether no client is waiting, no change is pending, and all members have applied the
   * same last entry.
   */
  /** Whether all loans have ended, so that the files have every applied entry. */
  #isReturned(): boolean {
    return this.#members().every(({ life }) => life?.engine.hasLoans !== true);
  }

  #isQuiet(): boolean {
    if (this.#clients.some((client) => client.busy)) return false;
    const { outgoing, records } = this.#world.referee.configurations.last.configuration;
    if (outgoing.length > 0 || records.some(({ awaitsVote }) => awaitsVote)) return false;
    const { length } = this.#world.referee.ledger;
    return this.#members().every(({ life }) => {
      if (life === null || life.view.raft === null) return false;
      const { appliedIndex, raft } = life.view;
      return appliedIndex === length && raft.status().commitIndex === length;
    });
  }

  #compareDatabases(): void {
    const contents = this.#members().map(({ id, store, life }) => {
      const content = store.content();
      this.#history.checkRows(id, content.rows);
      if (content.blobs !== null) this.#blobs.check(id, content.blobs.rows);
      const lost = content.blobs?.lost ?? 0;
      demand(lost === 0, "every blob content has a valid state", () => `${lost} on node ${id}`);
      const trouble = life ? life.node.status().unavailableReason : "it does not run";
      demand(trouble === undefined, "all serve in the end", () => `node ${id}: ${trouble}`);
      return { id, digest: content.digest };
    });
    const first = contents[0]?.digest;
    const areEqual = contents.every(({ digest }) => digest === first);
    demand(areEqual, "equal databases", () => JSON.stringify(contents));
  }

  #report(error: string): SimReport {
    const { scheduler, referee, lines, coverage, trace } = this.#world;
    const { acknowledged, reads } = this.#history;
    coverage.add("elections", referee.elections.elections);
    coverage.add("chains finished", referee.chains.finished);
    coverage.add("chains left unfinished", referee.chains.unfinished);
    const damaged = lines.filter((line) =>
      line.includes("its content differs from the majority's"),
    );
    coverage.add("contents found damaged", damaged.length);
    for (const [name, text] of LOGGED)
      coverage.add(name, lines.filter((line) => line.includes(text)).length);
    coverage.add("engine version changed", Math.max(0, referee.versions.changes - 1));
    trace.event("end", scheduler.steps, scheduler.nowMs, acknowledged, reads);
    return {
      seed: this.#options.seed,
      ok: error === "",
      error,
      lines: lines.slice(-80),
      virtualMs: scheduler.nowMs,
      steps: scheduler.steps,
      committed: referee.ledger.length,
      acknowledged,
      reads,
      coverage: coverage.toJSON(),
      strikes: this.#adversary.struck,
      trace: trace.hash,
    };
  }
}
