/** The child process that starts one system and acts as its client; see system-client.ts. */

import { join } from "node:path";
import { closedLoop } from "../measure.ts";
import { startBalsa } from "./balsa.ts";
import type { EmbeddedRole } from "./embedded.ts";
import { startPostgres } from "./postgres.ts";
import { type Dataset, type Operation, workloadsOn } from "./workloads.ts";

export interface SystemSpec {
  readonly kind: "balsa" | "postgres";
  /** A built checkout of Balsa, or the directory of PostgreSQL's programs. */
  readonly home: string;
  readonly scratch: string;
  readonly data: Dataset;
  /** The role of the node that runs in this process, if one does. */
  readonly role?: EmbeddedRole;
}

process.on("disconnect", () => process.exit());

const { kind, home, scratch, data, role }: SystemSpec = JSON.parse(process.argv[2] ?? "");
const start: typeof startBalsa = kind === "balsa" ? startBalsa : startPostgres;
const db = await start(home, join(scratch, `${kind}-${process.pid}`), data, role);
// Unlike the default action, exiting kills Balsa's nodes immediately.
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => process.exit());
const { operations, verify } = workloadsOn(db, data);
await db.caughtUp();

const methods = {
  /** Runs an operation in a closed loop, and then lets the replicas catch up. */
  async load(operation: Operation, callers: number, seconds: number) {
    const figure = await closedLoop(callers, seconds, operations[operation]);
    await db.caughtUp();
    return figure;
  },
  async latencies(operation: Operation, count: number) {
    const times: number[] = [];
    while (times.length < count) {
      const began = performance.now();
      await operations[operation]();
      times.push(performance.now() - began);
    }
    return times;
  },
  directories: () => db.directories(),
  maintain: async () => db.maintain?.(),
  verify,
};
export type Methods = typeof methods;

process.on("message", async ([name, ...args]: [keyof Methods, ...unknown[]]) => {
  process.send?.([await Reflect.apply(methods[name], null, args)]);
});
process.send?.([{ version: db.version, lacks: db.lacks }]);
