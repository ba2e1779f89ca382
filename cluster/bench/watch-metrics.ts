/**
 * Metrics of live queries: the delay until a write reaches a watch, and what watches cost the
 * writes.
 */

import { setTimeout as pause } from "node:timers/promises";
import { type Bed, INSERT, TEXT } from "./bed.ts";
import { closedLoop, quantile, rounded, windows } from "./measure.ts";

const LATEST = "SELECT max(id) FROM bench";
/** The time between writes, so that each one finds the watch waiting. */
const GAP_MS = 40;
const CALLERS = 64;

/**
 * The time from a write's acknowledgement, and from its start, until the watch yields it. The
 * commit lies between the two.
 */
export async function watch(bed: Bed): Promise<void> {
  const leader = await bed.cluster.leader();
  const follower = bed.cluster.connectTo(leader.id === 1 ? 2 : 1).with({ consistency: "stale" });
  const insert = bed.db.prepare(INSERT);
  for (const [on, db] of [["leader", bed.db] as const, ["follower", follower] as const]) {
    const results = db.prepare(LATEST).watch();
    await results.next();
    const fromAck: number[] = [];
    const fromStart: number[] = [];
    for (
      const endAt = performance.now() + bed.settings.window * 1_000;
      performance.now() < endAt;
    ) {
      const yielded = results.next().then(() => performance.now());
      await pause(GAP_MS);
      const startedAt = performance.now();
      await insert.run(bed.key(), TEXT);
      const acknowledgedAt = performance.now();
      fromAck.push((await yielded) - acknowledgedAt);
      fromStart.push((await yielded) - startedAt);
    }
    await results.return?.();
    const at = (times: number[], part: number) =>
      rounded(
        quantile(
          times.sort((a, b) => a - b),
          part,
        ),
      );
    const figure = { p50Ms: at(fromAck, 0.5), p99Ms: at(fromAck, 0.99) };
    bed.print({ metric: "watch", on, ...figure, p50FromStartMs: at(fromStart, 0.5) });
  }
}

/**
 * Inserts without any watch, with a watch on another table, and with a watch on their own table.
 */
export async function writeWatched(bed: Bed): Promise<void> {
  await bed.db.exec("CREATE TABLE other (id INTEGER PRIMARY KEY)");
  const insert = bed.db.prepare(INSERT);
  const call = () => insert.run(bed.key(), TEXT);
  await closedLoop(CALLERS, bed.settings.warmup, call);
  const meter = await bed.meter();
  const queries = { nothing: null, otherTable: "SELECT * FROM other", sameTable: LATEST };
  for (const [watching, sql] of Object.entries(queries)) {
    const results = sql === null ? null : bed.db.prepare(sql).watch();
    const consume = async () => {
      let count = 0;
      for await (const _ of results ?? []) count += 1;
      return count;
    };
    const consumed = consume();
    const figure = await windows(bed.settings, CALLERS, call, meter);
    await results?.return?.();
    bed.print({ metric: "writeWatched", watching, ...figure, results: await consumed });
  }
}
