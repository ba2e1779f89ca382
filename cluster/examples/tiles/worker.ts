/** A stateless worker that renders tiles. Its argument is the cluster's URL. */

import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "balsa";
import { Jobs } from "balsa/jobs";
import { render, type Tile } from "./image.ts";

const db = connect(process.argv[2]);
const jobs = new Jobs<{ tile: Tile }>(db);

// The lease is short, so that the tiles of a killed worker restart quickly.
jobs.work("tile", { concurrency: 2, leaseMs: 3_000 }, async ({ payload }, { complete, signal }) => {
  const pixels = render(payload);
  // Stands in for heavier work.
  await sleep(300, null, { signal });
  await db.transaction(
    async (tx) => {
      await tx.sql`INSERT INTO tile VALUES (${payload.x}, ${payload.y}, ${pixels})`.run();
      await complete(tx);
    },
    { retries: 3 },
  );
});

process.once("disconnect", () => jobs.stop().then(() => db.close({ deadlineMs: 0 })));
