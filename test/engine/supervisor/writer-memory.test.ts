/** Tests how much of the writer's memory counts against a request. */

import { expect, test } from "vitest";
import { toyEngine, WatchedWriter } from "../support/toy-engine.ts";

test("the memory of databases that have been closed does not count against a write", async () => {
  const watched = new WatchedWriter(toyEngine());
  await watched.expect("ready");
  watched.execute(1, "-- open and close many databases");
  await watched.expect("executed");
  let id = 1;
  const unsent = async () => {
    watched.execute(++id, "count unsent reports");
    return (await watched.expect("executed")).outcome;
  };
  await expect.poll(unsent, { interval: 500 }).toMatchObject({ result: Buffer.from("0") });
  watched.memoryUsed.length = 0;
  watched.execute(
    id + 1,
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT 1 FROM n) SELECT max(i) FROM n",
  );
  await expect.poll(() => watched.memoryUsed[0]).toBeLessThan(0);
});
