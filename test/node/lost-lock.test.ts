import { expect, test } from "vitest";
import { isUnwritten } from "../../src/node/write/lost-lock.ts";
import type { LogReader } from "../../src/raft/effect.ts";
import type { Entry } from "../../src/raft/entry.ts";

/** Builds a log from words such as "2a", an entry of term 2 that writes to the database "a". */
function logOf(text: string, firstIndex = 1, fitting = Infinity): LogReader {
  const entries = text.split(" ").map(
    ([term, database = ""], at): Entry => ({
      index: at + 1,
      term: Number(term),
      kind: database === "" ? "noop" : "command",
      payload: Buffer.from(database),
    }),
  );
  return {
    firstIndex: () => firstIndex,
    lastIndex: () => entries.length,
    term: (index) => (index < firstIndex - 1 ? NaN : (entries[index - 1]?.term ?? 0)),
    entries: (from, to) => entries.slice(from - 1, to - 1).slice(0, fitting),
  };
}

function mayReplay(log: LogReader, lockedIndex: number, through = log.lastIndex()): boolean {
  const gap = { database: "a", lockedAt: { index: lockedIndex, term: 1 }, through };
  return isUnwritten(log, { writtenDatabaseOf: String }, gap);
}

test.each([
  ["nothing was logged", "1 1a", 2, true],
  ["only a new leader was elected", "1 1a 2", 2, true],
  ["another database was written to", "1 1a 1b 2 2b", 2, true],
  ["the entries before the lock were lost", "1 1a 2", 5, true],
  ["the same leader logged a write", "1 1a 1a", 2, false],
  ["a new leader logged a write", "1 1a 2 2a 2b", 2, false],
  ["a write took the place of a lost entry", "1 2 2a 2b", 4, false],
])("a replay is judged correctly if %s", (_, log, lockedIndex, expected) => {
  expect(mayReplay(logOf(log), lockedIndex)).toBe(expected);
});

test("a replay is refused unless all entries since its lock can be read", () => {
  const text = "1 1b 2 2b 2b";
  expect(mayReplay(logOf(text, 3), 2)).toBe(true);
  expect(mayReplay(logOf(text, 4), 2)).toBe(false);
  expect(mayReplay(logOf(text, 4), 5)).toBe(false);
  expect(mayReplay(logOf(text, 1, 2), 2)).toBe(false);
  expect(mayReplay(logOf(text), 2, 6)).toBe(false);
});
