/** Adds and removes shards, and moves databases between them. `balsa shards` is built on this. */

import { type ConnectOptions, integerIn, invalid } from "../../client/options/options.ts";
import type { ConnectTarget } from "../../client/options/url.ts";
import { traceCallers } from "../../model/caller-stack.ts";
import { checkDatabaseName, isDatabaseName, MAIN, noSuchDatabase } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import { DIRECTORY, REBUILDING_GUIDE, SHARD_MARK } from "../../model/moves.ts";
import { checkNames } from "../../model/option-names.ts";
import { messageOf } from "../../std/error-message.ts";
import { moveChange } from "../../wire/catalog-codec.ts";
import { byName, Directory, requireNoDirectory, resolveShardOptions } from "./directory.ts";
import { describeRevived, findRevived } from "./drop.ts";
import { addDropped, type Mark, markShard, readDropped, readMark, requireMark } from "./mark.ts";
import {
  checkCompatible,
  type MoveOptions,
  type MoveProgress,
  moveDatabase,
  type PlannedMove,
} from "./move.ts";
import { place } from "./placement.ts";
import { adoptShards, findProblems, reconcile, resolveCopy } from "./reconcile.ts";
import { hasCode, ignore, ownedBy, refusal, type Shard, survey, unfinished } from "./shard.ts";

export interface ShardsStatus {
  readonly shards: readonly {
    readonly name: string;
    readonly endpoints: readonly string[];
    /** 0 for a shard that is drained. */
    readonly weight: number;
    /** The names of its databases, or null if it did not respond. */
    readonly databases: readonly string[] | null;
  }[];
  /** The moves that are running or were interrupted. */
  readonly moves: readonly PlannedMove[];
  /** The databases that `rebalance` leaves in place. */
  readonly pinned: readonly string[];
  /**
   * Describes each shard that is down or has outdated endpoints or a broken mark, and each database
   * without one owner.
   */
  readonly problems: readonly string[];
}

export interface RebalanceOptions extends MoveOptions {
  /** Returns the moves without changing anything. */
  readonly dryRun?: boolean | undefined;
}

export interface RebalanceResult {
  readonly moved: PlannedMove[];
  /** The databases that stayed, because their target has too many. */
  readonly skipped: (PlannedMove & { readonly error: BalsaError })[];
}

const MOVE_OPTIONS = ["maxPauseMs", "onProgress", "onCopyProgress", "signal"];
const WEIGHT_MAX = 1_000_000;

/**
 * Administers a set of shards (docs/guides/shards.md). This is a preview.
 *
 * Changes need the admin role, and all shards to be available. Any call can be repeated after an
 * interruption. Errors from a shard have its name in `facts.shard`.
 *
 * @example
 * const shards = new ShardAdmin(process.env.DATABASE_URL);
 * await shards.add("c", "db-7,db-8,db-9");
 * await shards.rebalance();
 * await shards.close();
 */
export class ShardAdmin {
  readonly #directory: Directory;

  /**
   * Accepts the same arguments as `connectShards`.
   *
   * @throws BalsaError INVALID_ARGUMENT if the URL or an option is invalid
   */
  constructor(target: ConnectTarget, options?: ConnectOptions) {
    const { client, call } = resolveShardOptions(target, options);
    this.#directory = new Directory(client, call);
  }

  /**
   * Adds a cluster with its databases, or changes a shard's weight. Nothing moves until
   * `rebalance`. The first shard must be the cluster to which this object connects.
   *
   * @param endpoints addresses that all clients can reach
   * @param options `weight` is the shard's relative share of the databases, from 1 to 1,000,000. A
   *   new shard's default is 1.
   * @throws BalsaError REFUSED if the name, the cluster or the name of one of its databases is
   *   taken
   * @example
   * await shardAdmin.add("c", "db-7,db-8,db-9", { weight: 2 });
   */
  async add(
    name: string,
    endpoints: string | readonly string[],
    options: { readonly weight?: number | undefined } = {},
  ): Promise<void> {
    checkNames("add", options, ["weight"]);
    const directory = this.#directory;
    const isFirst = (await directory.listedShards()).length === 0;
    const shards = isFirst ? [] : await directory.shards();
    const known = shards.find((each) => each.name === name);
    const weight = integerIn("weight", options.weight ?? (known?.weight || 1), 1, WEIGHT_MAX);
    const shard = await directory.identify(checkShardName(name), endpoints, weight);
    if (known !== undefined) {
      if (known.cluster !== shard.cluster || known.endpoints !== shard.endpoints)
        throw refusal(
          `shard "${name}" exists at ${known.endpoints}: choose another name, or use balsa shards replace`,
        );
      await directory.db().sql`UPDATE shard SET weight = ${weight} WHERE name = ${name}`.run();
      return directory.publish();
    }
    checkDistinct([...shards, shard]);
    if (isFirst && shard.cluster !== directory.cluster)
      throw refusal(
        "the first shard must be the cluster that you connect to: add that cluster first",
      );
    if (!isFirst) await requireNoDirectory(shard);
    else if ((await directory.ownMark()) === null) await directory.initialize(shard);
    else await directory.shards();
    await markShard(shard, await directory.id());
    const inventory = await shard.inventory();
    const taken = (await directory.placements()).filter(
      (each) => inventory.names.has(each.name) && each.shard !== name,
    );
    const dropped = await readDropped(directory.db());
    const problems = findRevived([inventory], [], new Set(dropped)).map(describeRevived);
    if (taken.length > 0)
      problems.push(
        `other shards have databases of the same names: drop ${taken.map((each) => each.name).join(", ")} on one side`,
      );
    if (problems.length > 0) {
      await shard.dropIfExists(SHARD_MARK);
      throw refusal(problems.join("; "));
    }
    await addDropped(shard.database(SHARD_MARK), dropped);
    await directory.db().batch(directory.registration(inventory, "INSERT"));
    await directory.publish();
  }

  /**
   * Records the shards' new addresses, or the clusters that were restored in their place. Pass all
   * that have changed. Null removes a shard that no longer exists. If that is the first, the shard
   * to which this object connects rebuilds the directory, and becomes the first. A directory or a
   * shard's mark that is broken on all nodes is rebuilt too.
   *
   * @param options `keep` names the dropped databases that a restored shard is to serve again
   * @throws BalsaError REFUSED if a replaced cluster is still running, a database is on two shards,
   *   or a shard has a dropped one
   * @example
   * await shardAdmin.replace({ b: "db-10,db-11,db-12" });
   */
  async replace(
    endpoints: {
      readonly [shard: string]: string | readonly string[] | null;
    },
    options: { readonly keep?: readonly string[] | undefined } = {},
  ): Promise<void> {
    checkNames("replace", options, ["keep"]);
    const { keep = [] } = options;
    if (!Array.isArray(keep)) throw invalid("keep", "must be an array of database names");
    const directory = this.#directory;
    const listed = (await directory.listedShards().catch(ignore("DATABASE_BROKEN"))) ?? [];
    const lost = listed.length === 0 ? await this.#findMark(endpoints) : null;
    const known = lost?.shards.map((row) => directory.shard(row)) ?? listed;
    const byShard = new Map(known.map((shard) => [shard.name, shard]));
    for (const [name, given] of Object.entries(endpoints)) {
      const old = byShard.get(checkShardName(name));
      const shard = given === null ? null : await directory.identify(name, given, old?.weight ?? 1);
      if (old !== undefined && old.cluster !== shard?.cluster && (await isRunning(old)))
        throw refusal(
          `the previous cluster of shard "${name}" is still running at ${old.endpoints}: stop it for good first`,
        );
      if (shard === null) byShard.delete(name);
      else byShard.set(name, shard);
    }
    const shards = checkDistinct([...byShard.values()]);
    const own = shards.find(({ cluster }) => cluster === directory.cluster);
    if (own === undefined)
      throw refusal(
        "the cluster that you connect to has been restored too: pass its shard as well",
      );
    if (lost && shards.some((each) => each !== own && each.cluster === lost.first.cluster))
      throw refusal(
        `connect to the first shard at ${lost.first.endpoints}, or pass ${lost.first.name}=gone if it is lost`,
      );
    for (const shard of shards) if (shard !== own) await requireNoDirectory(shard);
    if (lost !== null) {
      await own.dropIfBroken(DIRECTORY);
      await directory.initialize(own, lost.directoryId);
    }
    for (const shard of shards) {
      await shard.dropIfBroken(SHARD_MARK);
      await markShard(shard, await directory.id());
    }
    await adoptShards(
      directory,
      shards,
      Object.keys(endpoints).filter((name) => !byShard.has(name)),
      keep,
    );
    await directory.publish();
    await reconcile(directory);
  }

  /**
   * Returns the mark of the cluster to which this object connects, or else that of one of the given
   * shards.
   */
  async #findMark(endpoints: Parameters<ShardAdmin["replace"]>[0]): Promise<Mark> {
    let mark = await this.#directory.ownMark().catch(ignore("DATABASE_BROKEN"));
    for (const [name, given] of Object.entries(endpoints)) {
      if (mark || given === null) continue;
      const shard = await this.#directory.identify(name, given, 1);
      mark = await shard
        .named(readMark(shard.database(SHARD_MARK)))
        .catch(ignore("DATABASE_BROKEN"));
    }
    if (mark) return mark;
    throw refusal(
      "this cluster has no list of shards that can be read: connect to the first shard, and also pass NAME=ENDPOINTS " +
        `of a shard whose list is intact. If there is none, see ${REBUILDING_GUIDE}`,
    );
  }

  /**
   * Serves or deletes a leftover copy that `status` reports. It remains from a move whose source
   * was lost or restored.
   *
   * @throws BalsaError REFUSED if there is no such copy, or if it is to be used while a shard has
   *   the database
   * @example
   * await shardAdmin.resolve("5f1c9a0e7b3d4c2a8e6f0b1d9c7a5e3f", "discard");
   */
  async resolve(id: string, choice: "use" | "discard"): Promise<void> {
    if (choice !== "use" && choice !== "discard")
      throw new BalsaError("INVALID_ARGUMENT", 'the choice must be "use" or "discard"');
    await resolveCopy(this.#directory, id, choice === "use");
  }

  /**
   * Returns each shard's databases, and any problems.
   *
   * @throws BalsaError DEADLINE_EXCEEDED if the first shard is unavailable, or REFUSED if the
   *   cluster is not the first shard
   * @example
   * for (const { name, databases } of (await shardAdmin.status()).shards)
   *   console.log(name, databases?.length);
   */
  async status(): Promise<ShardsStatus> {
    const first = await this.#status();
    if (first.problems.length === 0 || first.shards.some(({ databases }) => databases === null))
      return first;
    // A database that was just moving, being created or being dropped looks like a problem once.
    const second = await this.#status();
    if (second.shards.some(({ databases }) => databases === null)) return second;
    return { ...second, problems: second.problems.filter((each) => first.problems.includes(each)) };
  }

  async #status(): Promise<ShardsStatus> {
    const shards = await this.#directory.shards();
    const placements = await this.#directory.placements();
    const outages: string[] = [];
    const answers = await Promise.all(
      shards.map((shard) =>
        shard.inventory().catch((error) => void outages.push(messageOf(error))),
      ),
    );
    const inventories = answers.filter((each) => each !== undefined);
    const dropped = new Set(await readDropped(this.#directory.db()));
    const ofShards = await Promise.all(inventories.map(({ shard }) => shardProblems(shard)));
    return {
      shards: shards.map(({ name, endpoints, weight }, at) => {
        const inventory = answers[at];
        return {
          name,
          endpoints: endpoints.split(","),
          weight,
          databases: inventory === undefined ? null : ownedBy(inventory),
        };
      }),
      moves: inventories.flatMap((each) =>
        unfinished(each).map(({ name, route }) => ({
          database: name,
          from: each.shard.name,
          to: route.shard,
        })),
      ),
      pinned: placements.filter(({ pinned }) => pinned === 1).map(({ name }) => name),
      problems: [
        ...(outages.length > 0 ? outages : findProblems(placements, inventories, dropped)),
        ...ofShards.flat(),
      ],
    };
  }

  /**
   * Moves a database while it is in use, and pins it to its new shard. It takes over any other move
   * of that database.
   *
   * @param to the name of a shard, or null to unpin the database and move it to where `rebalance`
   *   would
   * @throws BalsaError NO_SUCH_DATABASE; NO_SPACE unless each node of the target has twice its size
   *   free; REFUSED if the shards are not set up alike, the pause would exceed `maxPauseMs`, or
   *   another move took over
   * @example
   * await shardAdmin.move("acme", "c");
   */
  async move(database: string, to: string | null, options: MoveOptions = {}): Promise<void> {
    checkNames("move", options, MOVE_OPTIONS);
    const move = this.#mover(options, 1);
    const shards = await this.#shardsFor(database);
    const target = to === null ? place(database, shards) : byName(shards, to);
    await this.abort(database);
    await move(database, target, 0);
    await this.#directory.db()
      .sql`UPDATE placement SET pinned = ${Number(to !== null)} WHERE name = ${database}`.run();
    await reconcile(this.#directory);
  }

  /**
   * Rolls back the move of a database, or completes it if the source has already given the database
   * up.
   *
   * @returns the name of the shard that has the database
   * @throws BalsaError NO_SUCH_DATABASE; DEADLINE_EXCEEDED if a shard is down, though writes resume
   *   if the source is up
   * @example
   * console.log(`acme is on ${await shardAdmin.abort("acme")}`);
   */
  async abort(database: string): Promise<string> {
    const cancel = async (shard: Shard) => {
      for (const { name, ticket, state } of (await shard.inventory()).moves)
        if (name === database && state === "leaving")
          await shard.change(moveChange(name, { step: "cancel", ticket }));
    };
    await Promise.all((await this.#shardsFor(database)).map(cancel));
    await reconcile(this.#directory);
    return this.#directory.follow(database, async ({ name }) => name);
  }

  async #shardsFor(database: string): Promise<Shard[]> {
    if (checkDatabaseName(database) === MAIN)
      throw refusal("main cannot move, because every cluster has its own");
    const shards = await this.#directory.shards();
    if ((await this.#directory.find(database)) === undefined) throw noSuchDatabase(database);
    return shards;
  }

  /**
   * Moves each database that is not pinned to the shard that weighted rendezvous hashing chooses,
   * one at a time.
   *
   * @throws the same errors as `move`, except that it skips a database that exceeds a limit
   * @example
   * const { moved } = await shardAdmin.rebalance({ dryRun: true });
   * for (const { database, from, to } of moved) console.log(database, from, to);
   */
  rebalance(options: RebalanceOptions = {}): Promise<RebalanceResult> {
    return this.#rebalance(null, options);
  }

  /**
   * Sets a shard's weight to 0, and moves all of its databases away, including pinned ones.
   *
   * @throws the same errors as `rebalance`, or REFUSED if no other shard has a weight
   * @example
   * await shardAdmin.drain("b");
   */
  drain(shard: string, options: RebalanceOptions = {}): Promise<RebalanceResult> {
    return this.#rebalance(String(shard), options);
  }

  async #rebalance(drained: string | null, options: RebalanceOptions): Promise<RebalanceResult> {
    checkNames("rebalance", options, ["dryRun", ...MOVE_OPTIONS]);
    const directory = this.#directory;
    const shards = await directory.shards();
    if (drained !== null) byName(shards, drained);
    const open = shards.filter(({ name, weight }) => weight > 0 && name !== drained);
    // This throws if none is left.
    place(MAIN, open);
    if (!options.dryRun) {
      await reconcile(directory);
      await directory.db().batch([
        { sql: "UPDATE shard SET weight = 0 WHERE name = ?", args: [drained] },
        { sql: "UPDATE placement SET pinned = 0 WHERE shard = ?", args: [drained] },
      ]);
      await directory.publish();
    }
    const plan = (await directory.placements())
      .filter(
        ({ shard, created, pinned }) =>
          created === 1 && (drained === null ? pinned === 0 : shard === drained),
      )
      .map(({ name, shard }) => ({ database: name, from: shard, to: place(name, open).name }))
      .filter(({ from, to }) => from !== to);
    if (options.dryRun) return { moved: plan, skipped: [] };
    const move = this.#mover(options, plan.length);
    const result: RebalanceResult = { moved: [], skipped: [] };
    for (const [done, planned] of plan.entries()) {
      try {
        await move(planned.database, byName(shards, planned.to), done);
        result.moved.push(planned);
      } catch (error) {
        if (hasCode(error, "LIMIT_EXCEEDED")) result.skipped.push({ ...planned, error });
        else if ((await directory.find(planned.database)) !== undefined) throw error;
      }
    }
    await reconcile(directory);
    return result;
  }

  /** Returns a function that moves a database from wherever it is. */
  #mover(options: MoveOptions, total: number) {
    const { maxPauseMs, onProgress } = options;
    if (maxPauseMs !== undefined) integerIn("maxPauseMs", maxPauseMs, 100, 600_000);
    const directory = this.#directory;
    const compatible = new Set<string>();
    return (name: string, target: Shard, done: number) =>
      directory.follow(name, async (source) => {
        const [from, to] = [source.name, target.name];
        if (from === to) return;
        if (!compatible.has(`${from} ${to}`)) await checkCompatible(source, target);
        compatible.add(`${from} ${to}`);
        const onStep = (step: MoveProgress["step"]) =>
          onProgress?.({ database: name, from, to, step, done, total });
        await moveDatabase({ directory, name, source, target, onStep }, options);
      });
  }

  /**
   * Removes a drained shard. Its cluster keeps redirecting clients until you stop it.
   *
   * @throws BalsaError REFUSED if the shard has not been drained, or is the first
   * @example
   * await shardAdmin.remove("b");
   */
  async remove(name: string): Promise<void> {
    const directory = this.#directory;
    const shards = await directory.shards();
    const shard = byName(shards, name);
    if (shard.cluster === directory.cluster)
      throw refusal(`shard "${name}" holds the list of shards, so it can only be drained`);
    await reconcile(directory);
    // The sources are read first, so that a database cannot slip past both checks.
    const arriving = (await survey(shards))
      .flatMap(unfinished)
      .find(({ route }) => route.shard === name);
    if (arriving !== undefined)
      throw refusal(
        `a database is moving to shard "${name}": run balsa shards move ${arriving.name} --abort`,
      );
    const own = await shard.inventory();
    const isListed = (await directory.placements()).some(
      (each) => each.shard === name && each.created === 1,
    );
    if (shard.weight > 0 || isListed || ownedBy(own).length + unfinished(own).length > 0)
      throw refusal(
        `shard "${name}" is not drained: run balsa shards drain ${name}, and check balsa shards status`,
      );
    await shard.dropIfExists(SHARD_MARK);
    await directory.db().batch([
      { sql: "DELETE FROM placement WHERE shard = ? AND NOT created", args: [name] },
      { sql: "DELETE FROM shard WHERE name = ?", args: [name] },
    ]);
    await directory.publish();
  }

  /**
   * Closes all connections. A running move is interrupted.
   *
   * @example
   * await shardAdmin.rebalance().finally(() => shardAdmin.close());
   */
  close(): Promise<void> {
    return this.#directory.close();
  }
}

traceCallers(ShardAdmin);

function checkShardName(name: string): string {
  if (isDatabaseName(name)) return name;
  throw new BalsaError(
    "INVALID_ARGUMENT",
    'the name of a shard has 1 to 63 lowercase letters, digits, "_" and "-"',
  );
}

function checkDistinct(shards: Shard[]): Shard[] {
  for (const shard of shards) {
    const same = shards.find(({ cluster }) => cluster === shard.cluster);
    if (same !== shard)
      throw refusal(
        `shards "${same?.name}" and "${shard.name}" would be the same cluster: check the endpoints`,
      );
  }
  return shards;
}

async function shardProblems(shard: Shard): Promise<string[]> {
  try {
    await requireMark(shard);
    const current = await shard.currentEndpoints();
    if (current === shard.endpoints) return [];
    const advice = `run balsa shards replace ${shard.name}=${current}`;
    return [
      `the members of shard "${shard.name}" have changed, so new clients may not find it: ${advice}`,
    ];
  } catch (error) {
    return [messageOf(error)];
  }
}

async function isRunning(shard: Shard): Promise<boolean> {
  const { nodes } = await shard.withAdmin((admin) => admin.status());
  return nodes.some(({ status }) => status?.clusterId === shard.cluster);
}
