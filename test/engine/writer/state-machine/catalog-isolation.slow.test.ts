/**
 * Tests that no SQL runs on the catalog, which has the users and tokens, although requests can
 * address it as "*".
 */

import { expect, test } from "vitest";
import { withDatabaseFile } from "../../../../src/engine/shared/sqlite/database-file.ts";
import { catalogPath } from "../../../../src/engine/shared/tables/catalog.ts";
import { CATALOG } from "../../../../src/model/databases.ts";
import { DEFAULT_LIMITS } from "../../../../src/model/limits.ts";
import type { ExecuteOutcome } from "../../../../src/ports/engine.ts";
import { decodeCatalogAnswer, encodeCatalogChange } from "../../../../src/wire/catalog-codec.ts";
import { encodeCall } from "../../../../src/wire/procedure-codec.ts";
import { encodeBatch, encodeScript } from "../../../../src/wire/statement-codec.ts";
import { encodeReplay } from "../../../../src/wire/transaction-codec.ts";
import { TestLeader } from "../../support/engine-harness.ts";
import { on, readersOf } from "../../support/named-harness.ts";

const SQL = "CREATE TABLE planted (n)";
const BATCH = encodeBatch([{ sql: SQL }]);
const seed = new Uint8Array(0);
const REPLAY = encodeReplay({ seed, stepTimesMs: [], stepRowids: [] });

const WAYS: Record<string, (leader: TestLeader) => ExecuteOutcome> = {
  "a batch": (leader) => leader.execute(BATCH, on(CATALOG)),
  "a batch that continues after errors": (leader) =>
    leader.execute(encodeBatch([{ sql: SQL }], DEFAULT_LIMITS, "continue"), on(CATALOG)),
  "a script": (leader) => leader.execute(encodeScript(SQL), on(CATALOG)),
  "a procedure call": (leader) => leader.execute(encodeCall("plant", [], Infinity), on(CATALOG)),
  "a transaction that locks rows": (leader) =>
    leader.transact(
      { kind: "rows", step: "begin", batch: BATCH },
      { ...on(CATALOG), lockOwner: 9 },
    ),
  "a replay that opens a transaction": (leader) => leader.begin(REPLAY, on(CATALOG)),
  "the first step of a transaction": (leader) => leader.begin(BATCH, on(CATALOG)),
  "a later step of a transaction": (leader) => {
    leader.transact("begin", on(CATALOG));
    // A step goes to the open transaction, whatever database it names.
    const outcome = leader.step(SQL);
    leader.transact("commit", on(CATALOG));
    return outcome;
  },
};

function plantedIn(path: string): unknown[] {
  return withDatabaseFile(path, { readonly: true }, (file) =>
    file.prepare("SELECT name FROM sqlite_schema WHERE name = 'planted'").all(),
  );
}

test.each(Object.entries(WAYS))("%s for the catalog is refused", (_, send) => {
  const leader = new TestLeader({
    procedures: () => new Map([["plant", (tx) => void tx.prepare(SQL).run()]]),
  });
  expect(send(leader)).toMatchObject({
    kind: "failure",
    failure: { code: "REFUSED", message: expect.stringContaining("runs no SQL") },
  });
  leader.commit();
  expect([leader.log, plantedIn(catalogPath(leader.path))]).toEqual([[], []]);
});

test("statements that follow a catalog change in the same batch do not run", () => {
  const leader = new TestLeader();
  const create = encodeCatalogChange({ verb: "create", name: "a" });
  for (const request of [on(CATALOG), {}]) leader.execute(Buffer.concat([create, BATCH]), request);
  leader.commit();
  for (const path of [leader.path, leader.follower()])
    expect(plantedIn(catalogPath(path))).toEqual([]);
});

test("a reader lists the databases, but refuses SQL and read-only transactions on the catalog", () => {
  const leader = new TestLeader();
  leader.execute(encodeCatalogChange({ verb: "create", name: "a" }));
  leader.commit();
  const { readers, read } = readersOf(leader.path);
  expect(decodeCatalogAnswer(readers.readCatalog({ subject: "names" }).bytes)).toEqual(["a"]);
  for (const run of [() => read(CATALOG, "SELECT 1"), () => readers.start(Buffer.of(), CATALOG)])
    expect(run).toThrow(expect.objectContaining({ code: "INVALID_ARGUMENT" }));
});
