/** Starts one node and installs the ORMs for the importing test file. Each test begins empty. */

import { afterAll, beforeAll, beforeEach } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { clear } from "../../compat/clear.ts";
import { installOrms } from "./tools.ts";

/** The tables of the models that `prismaClient` has. */
export const COUPON =
  "CREATE TABLE Coupon (id INTEGER PRIMARY KEY, expires DATETIME, issued DATETIME DEFAULT CURRENT_TIMESTAMP, price DECIMAL)";
export const VISIT =
  "CREATE TABLE Visit (id INTEGER PRIMARY KEY, at DATETIME UNIQUE, expires TEXT, couponId INT)";

export let cluster: TestCluster;
export let db: Database;

beforeAll(async () => {
  [cluster] = await Promise.all([TestCluster.start({ nodes: 1 }), installOrms()]);
  db = cluster.connect();
}, 600_000);
afterAll(() => cluster.stop());
beforeEach(() => clear(db).then(() => {}));
