/** Tests the verdicts on the catalog that release 0.2.0 could log. */

import Database from "better-sqlite3";
import { expect, test } from "vitest";
import { catalogPath } from "../../../../src/engine/shared/tables/catalog.ts";
import type { Entry } from "../../../../src/raft/entry.ts";
import { encodeNodeAction } from "../../../../src/wire/log-codec.ts";
import { freshPath, openCore } from "../../support/engine-harness.ts";

test("a verdict on the catalog is applied only by a catalog that has already followed it", () => {
  const verdict = { index: 1, digest: 7, detail: "" };
  const log: Entry[] = [
    { index: 1, term: 1, kind: "noop", payload: new Uint8Array(0) },
    { index: 2, term: 2, kind: "command", payload: encodeNodeAction({ kind: "verdict", verdict }) },
  ];
  const path = freshPath();
  const core = openCore({ path });
  expect(core.apply(log)).toMatchObject({ last: { index: 1 }, mismatch: { index: 2 } });
  core.close();
  const file = new Database(catalogPath(path));
  file.prepare("UPDATE balsa_meta SET settled = ?").run(JSON.stringify({ ...verdict, at: 2 }));
  file.close();
  const followed = openCore({ path });
  expect(followed.apply(log.slice(1))).toEqual({ last: { index: 2, term: 2 }, mismatch: null });
});
