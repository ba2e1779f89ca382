/** Tests the log that is created for an imported database. */

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { openLog } from "../../src/log/open-log.ts";
import { seedLog } from "../../src/log/seed-log.ts";

const SEED = "5eed".repeat(16);
let dir = "";

beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "balsa-seed-"));
});

afterEach(() => rmSync(dir, { recursive: true, force: true }));

test("an imported database's log is empty, starts after the import entry, and stores the file's hash", async () => {
  await seedLog(dir, 3, SEED, { index: 1, term: 1 });
  const log = openLog({ dir: join(dir, "log"), nodeId: 3 });
  expect([log.firstIndex(), log.lastIndex(), log.term(1)]).toEqual([2, 1, 1]);
  expect(log.identity).toMatchObject({ phase: "blank", clusterId: null, members: [], seed: SEED });
  expect(log.hardState).toEqual({ currentTerm: 1, votedFor: 0, commitIndex: 1 });
  const entry = { index: 2, term: 2, kind: "noop", payload: new Uint8Array(0) } as const;
  await new Promise<void>((resolve) => log.append(null, [entry], resolve));
  await new Promise<void>((resolve) => log.close(resolve));
  const again = openLog({ dir: join(dir, "log"), nodeId: 3 });
  expect([again.firstIndex(), again.lastIndex(), again.identity.seed]).toEqual([2, 2, SEED]);
  await new Promise<void>((resolve) => again.close(resolve));
});

test("an imported database's log cannot be opened with a different node id", async () => {
  await seedLog(dir, 3, SEED, { index: 1, term: 1 });
  expect(() => openLog({ dir: join(dir, "log"), nodeId: 2 })).toThrow(/belongs to node 3/);
});
