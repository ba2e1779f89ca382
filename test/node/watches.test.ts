import { describe, expect, test } from "vitest";
import { tableKey } from "../../src/model/databases.ts";
import { Watches } from "../../src/node/read/watches.ts";

/** Makes `add` watch all named databases. */
const ALL = "all databases";

function setUp() {
  const deferred: (() => void)[] = [];
  const state = { nowMs: 0, ageMs: 0, reportsTables: false, reads: 0 };
  const watches = new Watches({
    id: 1,
    environment: { defer: (run) => void deferred.push(run), monotonicMs: () => state.nowMs },
    gate: { ageMs: () => state.ageMs },
    driver: {
      readable: 5,
      reportTables: (isOn) => {
        state.reportsTables = isOn;
      },
      recordRead: () => state.reads++,
    },
    refuseRead: () => null,
  });
  /** `events` receives the index and the databases of a change, or the code of a failure. */
  const add = (tables: string[], after: number, user = "ana", database?: string) => {
    const events: (number | string)[] = [];
    const { cancel } = watches.add(
      { tables, after, user, ...(database === ALL ? { allDatabases: true } : { database }) },
      {
        changed: ({ index }, names) => events.push(index, ...names),
        failed: ({ code }) => events.push(code),
      },
    );
    for (const run of deferred.splice(0)) run();
    return { events, cancel };
  };
  return { watches, state, add };
}

describe("watches", () => {
  test("a watch is notified once, and only by a later change to one of its tables", () => {
    const { watches, add } = setUp();
    const { events } = add(["a", "b"], 5);
    watches.applied(5, ["a"]);
    watches.applied(6, ["c"]);
    watches.applied(7, ["b", "a"]);
    watches.applied(8, ["a"]);
    expect(events).toEqual([7]);
  });

  test("a change between the read and the watch is reported immediately", () => {
    const { watches, add } = setUp();
    watches.applied(4, null);
    watches.applied(6, ["a"]);
    const found = [add(["a"], 5), add(["b"], 5), add(["b"], 3), add([], 5)];
    expect(found.map(({ events }) => events)).toEqual([[6], [], [4], [6]]);
  });

  test("only a watch on all databases learns which of them have changed, if the node knows", () => {
    const { watches, add } = setUp();
    watches.applied(4, null);
    watches.applied(5, [tableKey("old", "a")]);
    const found = [ALL, "x"].map((database) => add(["a"], 5, "ana", database));
    watches.applied(6, ["a", tableKey("other", "b")]);
    watches.applied(7, [tableKey("x", "a"), tableKey("y")]);
    found.push(...[4, 3].map((after) => add(["a"], after, "ana", ALL)));
    expect(found.map(({ events }) => events)).toEqual([
      [7, "y", "x"],
      [7],
      [7, "y", "old", "x"],
      [7],
    ]);
  });

  test("a change to unknown tables notifies every watch", () => {
    const { watches, add } = setUp();
    const found = [add(["a"], 5), add([], 5)];
    watches.applied(6, null);
    expect(found.map(({ events }) => events)).toEqual([[6], [6]]);
  });

  test("the names of changed tables are forgotten once they are too long in total, which notifies every watch", () => {
    const { watches, add } = setUp();
    const { events } = add(["a"], 5);
    const long = "x".repeat(600_000);
    for (const index of [6, 7, 8]) watches.applied(index, [long]);
    expect(events).toEqual([]);
    for (const index of [9, 10]) watches.applied(index, [long + index]);
    expect(events).toEqual([10]);
  });

  test("a change is not forgotten when a repair moves the database back", () => {
    const { watches, add } = setUp();
    watches.applied(9, ["a"]);
    watches.applied(3, null);
    expect(add(["a"], 5).events).toEqual([9]);
  });

  test("a node that cannot confirm that it is up to date rejects its watches", () => {
    const { watches, state, add } = setUp();
    const { events } = add(["a"], 5);
    watches.sweep();
    expect(events).toEqual([]);
    state.ageMs = 5_000;
    watches.sweep();
    expect(events).toEqual(["UNAVAILABLE"]);
  });

  test("a watch is rejected if the node does not reach its index within a few seconds", () => {
    const { watches, state, add } = setUp();
    const found = [add(["a"], 5), add(["a"], 2 ** 50)];
    watches.sweep();
    expect(watches.size).toBe(2);
    state.nowMs = 5_000;
    watches.sweep();
    expect(found.map(({ events }) => events)).toEqual([[], ["UNAVAILABLE"]]);
    expect(watches.size).toBe(1);
  });

  test("a waiting watch counts as a read, and the writer stops reporting tables after the last one", () => {
    const { watches, state, add } = setUp();
    const { cancel } = add(["a"], 5);
    state.nowMs = 60_000;
    watches.sweep();
    expect(state).toMatchObject({ reportsTables: true, reads: 2 });
    cancel();
    state.nowMs = 120_000;
    watches.sweep();
    expect(state).toMatchObject({ reportsTables: false, reads: 2 });
  });

  test("each user has a separate limit", () => {
    const { add } = setUp();
    const [first] = Array.from({ length: 10_000 }, () => add(["a"], 5));
    expect(add(["a"], 5).events).toEqual(["LIMIT_EXCEEDED"]);
    expect(add(["a"], 5, "bo").events).toEqual([]);
    first?.cancel();
    expect(add(["a"], 5).events).toEqual([]);
  });
});
