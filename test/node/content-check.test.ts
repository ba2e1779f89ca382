/**
 * Tests the content check on one node: taking a snapshot at a given log index and acting on the
 * digests.
 */

import { beforeEach, describe, expect, it } from "vitest";
import { contentCodec } from "../../src/engine/shared/ipc/node-actions.ts";
import { failure } from "../../src/model/errors.ts";
import { ContentCheck } from "../../src/node/repair/content-check.ts";
import type { BeginSink } from "../../src/ports/node-service.ts";
import type { DigestEvents, DigestScope } from "../../src/ports/snapshot.ts";
import type { RaftStatus } from "../../src/raft/effect.ts";
import { type Configuration, type Entry, votersOnly } from "../../src/raft/entry.ts";
import type { ContentReport } from "../../src/wire/generated/messages.ts";
import { Clock, silent } from "./fakes.ts";

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
const BEGINNING = contentCodec.encode({
  index: 0,
  digest: "",
  from: 0,
  deep: false,
  isRequested: false,
});
const write = (index: number): Entry => {
  return { index, term: 1, kind: "command", payload: Uint8Array.of(8, 1, 16, 1) };
};
const beginning = (index: number): Entry => ({ ...write(index), payload: BEGINNING });

let clock: Clock;
let events: string[];
let scopes: DigestScope[];
let applied: number;
let fetchedIndex: number;
/** Each version of the confirmed copies that the node has stored. */
let stored: ReadonlyMap<number, number>[];
let proposed: Uint8Array[];
let sent: { readonly to: number; readonly report: ContentReport }[];
let reading: DigestEvents | null;
let transaction: BeginSink | null;
let role: RaftStatus["role"];
let configuration: Configuration;
let check: ContentCheck;

beforeEach(() => {
  clock = new Clock();
  [events, proposed, sent] = [[], [], []];
  [reading, transaction] = [null, null];
  role = "follower";
  [scopes, applied, fetchedIndex, stored] = [[], 0, 0, []];
  begin([1, 2, 3]);
});

function begin(voters: number[], clusterId = "80000000"): void {
  const { environment } = clock;
  configuration = votersOnly(voters);
  check = new ContentCheck({
    id: 1,
    environment,
    logger: silent,
    contents: contentCodec,
    transport: { sendContentReport: (to, report) => sent.push({ to, report }) },
    contentReader: {
      digest: (scope, given) => {
        scopes.push(scope);
        reading = given;
        return {
          open: () => events.push("snapshot"),
          cancel: () => {
            events.push("cancelled");
            environment.defer(() => given.ended(new Error("cancelled"), undefined));
          },
        };
      },
    },
    contentCheckMs: DAY_MS,
    clusterId: () => clusterId,
    fetchedIndex: () => fetchedIndex,
    confirmedCopies: { entries: stored.at(-1) ?? new Map(), replace: (all) => stored.push(all) },
    refuseCheck: () => (role === "leader" ? null : failure("NOT_LEADER", "ask the leader")),
    driver: {
      get applied() {
        return applied;
      },
    },
    damaged: ({ name, reason }) => events.push(`${name} is damaged: ${reason}`),
    writes: {
      begin: (_terms, sink) => {
        events.push("writes held");
        transaction = sink;
        return {
          step: () => ({ cancel() {} }),
          keepAlive() {},
          cancel: () => events.push("writes continue"),
        };
      },
    },
    raft: {
      status: () => ({ role, configuration }) as unknown as RaftStatus,
      propose: (payload) => {
        proposed.push(payload);
        const at = { index: 10 + proposed.length, term: 2 };
        return { kind: "accepted", first: at, last: at };
      },
    },
    resumeApplying: () => events.push("applying continues"),
    differs: ({ at, id, generation, sources, isDisputed }) => {
      const file = `${id === 0 ? "" : `${id} `}${generation === undefined ? "" : `in generation ${generation} `}`;
      events.push(
        `${file}differs at ${at.index}, take one of ${sources}${isDisputed ? " (disputed)" : ""}`,
      );
    },
  });
}

/** Sweeps every minute until the next check begins, and returns the elapsed milliseconds. */
function untilReading(): number {
  const before = reading;
  for (let ms = 60_000; ms <= 3 * DAY_MS; ms += 60_000) {
    clock.advance(60_000);
    check.sweep();
    if (reading !== before) return ms;
  }
  throw new Error("no check within three days");
}

/**
 * Finishes the digest. In these tests, a leader's check begins at entry 11 and a follower's at
 * entry 6.
 */
function finish(
  all: string,
  content: string | null = `content ${all}`,
  index = role === "leader" ? 10 : 5,
): void {
  reading?.opened({ index, term: 1 });
  reading?.database({
    id: 0,
    digests: { content, all },
    tables: [{ name: "t", rows: 1, hash: all }],
  });
  reading?.ended(null, undefined);
}

const ofMain = (digest: string) => JSON.stringify({ 0: digest });

function receive(from: number, index: number, detail: string, asks = false): void {
  check.received(from, {
    index,
    term: 1,
    isInitiator: false,
    digests: [{ database: 0, digest: detail }],
    asks,
  });
}

describe("a leader", () => {
  beforeEach(() => {
    role = "leader";
  });

  it("a leader starts one content check a day and blocks writes only until its snapshot is taken", () => {
    untilReading();
    expect(events).toEqual([]);
    reading?.ready();
    transaction?.opened({ node: 1, index: 10, lagMs: 0 }, new Uint8Array(0));
    expect(events).toEqual(["writes held", "snapshot"]);
    expect(proposed).toEqual([BEGINNING]);
    finish("same");
    expect(events).toEqual(["writes held", "snapshot", "writes continue"]);
    expect(untilReading()).toBe(DAY_MS);
  });

  it("the content check runs at a time of day derived from the cluster id", () => {
    const hourOf = (clusterId: string) => {
      begin([1, 2, 3], clusterId);
      untilReading();
      return Math.floor((clock.environment.wallMs() % DAY_MS) / HOUR_MS);
    };
    expect(["00000000", "40000000", "f0000000"].map(hourOf)).toEqual([0, 6, 22]);
  });

  it("a leader cancels a content check that blocks writes for too long and retries an hour later", () => {
    untilReading();
    reading?.ready();
    transaction?.failed(failure("TRANSACTION_TIMEOUT", "too long"));
    expect(events).toEqual(["writes held", "cancelled", "writes continue"]);
    expect(untilReading()).toBe(HOUR_MS);
  });

  it("a leader logs the content digest exactly once after a majority has reported matching content", () => {
    untilReading();
    reading?.ready();
    transaction?.opened({ node: 1, index: 10, lagMs: 0 }, new Uint8Array(0));
    finish("same");
    check.sweep();
    expect(proposed).toHaveLength(1);
    check.received(2, {
      index: 11,
      term: 2,
      isInitiator: false,
      digests: [{ database: 0, digest: "same" }],
      asks: false,
    });
    check.sweep();
    check.sweep();
    expect(proposed.slice(1)).toEqual([
      contentCodec.encode({ index: 11, digest: ofMain("content same") }),
    ]);
  });
});

describe("a follower", () => {
  it("a follower applies the entries that precede a content check, then pauses until its snapshot is taken", () => {
    expect(check.admit([write(4), write(5), beginning(6), write(7)])).toBe(2);
    expect(reading).toBeNull();
    expect(check.admit([beginning(6), write(7)])).toBe(0);
    expect(check.admit([beginning(6), write(7)])).toBe(0);
    reading?.ready();
    expect(events).toEqual(["snapshot"]);
    reading?.opened({ index: 5, term: 1 });
    expect(events).toEqual(["snapshot", "applying continues"]);
    expect(check.admit([beginning(6), write(7)])).toBe(2);
  });

  it("a follower abandons the snapshot and resumes applying entries if it takes too long or the node becomes leader", () => {
    expect(check.admit([beginning(6)])).toBe(0);
    clock.advance(2_000);
    expect(events).toEqual(["cancelled", "applying continues"]);
    expect(check.admit([beginning(6), beginning(7)])).toBe(1);
    expect(check.admit([beginning(7)])).toBe(0);
    role = "leader";
    check.sweep();
    expect(check.admit([beginning(7)])).toBe(1);
  });

  it("a follower sends its content digest to all voters and resends it to any that have not responded", () => {
    check.admit([beginning(6)]);
    finish("same");
    const report = {
      index: 6,
      term: 1,
      isInitiator: false,
      digests: [{ database: 0, digest: "same" }],
      asks: true,
    };
    expect(sent).toEqual([
      { to: 2, report },
      { to: 3, report },
    ]);
    receive(3, 6, "other", true);
    expect(sent.at(-1)).toEqual({ to: 3, report: { ...report, asks: false } });
    sent = [];
    clock.advance(2_000);
    check.sweep();
    expect(sent).toEqual([{ to: 2, report }]);
  });

  it("a follower whose content differs fetches the database from a node in the majority", () => {
    check.admit([beginning(6)]);
    receive(2, 6, "same");
    finish("damaged");
    // This response belongs to an earlier check.
    receive(3, 2, "same");
    expect(events).not.toContain("differs at 6, take one of 2,3");
    receive(3, 6, "same");
    expect(events.at(-1)).toBe("differs at 6, take one of 2,3");
  });

  it("an outvoted node does not give its digest to a node that asks later", () => {
    check.admit([beginning(6)]);
    finish("damaged");
    for (const node of [2, 3]) receive(node, 6, "same");
    receive(4, 6, "same", true);
    expect(sent.at(-1)).toMatchObject({ to: 4, report: { digests: [] } });
  });

  it("a difference names the generation that was read, so that it spares a repaired file", () => {
    check.admit([beginning(6)]);
    reading?.opened({ index: 5, term: 1 });
    reading?.database({ id: 1, generation: 4, digests: { content: "", all: "old" }, tables: [] });
    reading?.ended(null, undefined);
    const digests = [{ database: 1, digest: "same" }];
    for (const node of [2, 3])
      check.received(node, { index: 6, term: 1, isInitiator: false, digests, asks: false });
    expect(events.at(-1)).toBe("1 in generation 4 differs at 6, take one of 2,3");
  });

  it("without a majority or the digest of the leader, no node is selected to restore from", () => {
    begin([1, 2]);
    check.admit([beginning(6)]);
    finish("one");
    receive(2, 6, "other");
    expect(events.at(-1)).toBe("differs at 6, take one of  (disputed)");
  });

  // Node 3 has outvoted node 2 and then lost its vote. A new node learns that before it applies the
  // old round.
  it.each(["before", "after"])(
    "a dispute is left to the next round if the members change %s this node reaches it",
    (when) => {
      const demote = () => {
        configuration = { ...votersOnly([1, 2]), learners: [3], index: 7 };
      };
      if (when === "before") demote();
      check.admit([beginning(6)]);
      finish("same");
      receive(2, 6, "repaired since");
      if (when === "after") demote();
      clock.advance(2_000);
      check.sweep();
      expect(check.result({ index: 6, term: 1 }).state).toBe("done");
      check.admit([beginning(9)]);
      finish("same", "same", 8);
      receive(2, 9, "still wrong");
      expect(events.filter((event) => event.startsWith("differs"))).toEqual([
        "differs at 9, take one of  (disputed)",
      ]);
    },
  );

  it("a new leader does not use the digest from an earlier check for a later check", () => {
    check.admit([beginning(6)]);
    reading?.opened({ index: 5, term: 1 });
    role = "leader";
    check.admit([beginning(6), beginning(9)]);
    check.admit([beginning(9)]);
    reading?.database({ id: 0, digests: { content: "old", all: "old" }, tables: [] });
    reading?.ended(null, undefined);
    sent = [];
    receive(2, 9, "new", true);
    receive(3, 9, "new", true);
    expect(sent).toEqual([]);
    expect(events).toEqual(["applying continues"]);
  });

  it.each(["before", "after"])(
    "a digest that finishes %s the database is replaced is discarded",
    (when) => {
      begin([1, 2]);
      check.admit([beginning(6)]);
      if (when === "before") finish("damaged");
      check.replaced();
      if (when === "after") finish("damaged");
      receive(2, 6, "same");
      expect(events.filter((event) => event.startsWith("differs"))).toEqual([]);
    },
  );

  it("a follower that becomes leader logs the content digest unless the log already contains it", () => {
    const confirmed = () => {
      check.admit([beginning(6)]);
      finish("same");
      receive(2, 6, "same");
    };
    confirmed();
    const logged = { ...write(8), payload: contentCodec.encode({ index: 6, digest: "x" }) };
    check.admit([write(7), logged]);
    role = "leader";
    check.sweep();
    expect(proposed).toEqual([]);
    role = "follower";
    begin([1, 2, 3]);
    confirmed();
    role = "leader";
    check.sweep();
    expect(proposed).toEqual([contentCodec.encode({ index: 6, digest: ofMain("content same") })]);
  });
});

it("a content digest is not logged if a table is corrupt", () => {
  begin([1]);
  check.admit([beginning(6)]);
  finish("damaged", null);
  role = "leader";
  check.sweep();
  expect(proposed).toEqual([]);
});

describe("a round with several databases", () => {
  function read(digests: Record<number, string>): void {
    check.admit([beginning(6)]);
    reading?.opened({ index: 5, term: 1 });
    for (const [id, all] of Object.entries(digests))
      reading?.database({ id: Number(id), digests: { content: all, all }, tables: [] });
    events = [];
  }
  const end = (next?: number) => reading?.ended(null, next);
  const answer = (
    from: number,
    digests: Record<number, string>,
    isInitiator = false,
    next?: number,
  ) =>
    check.received(from, {
      index: 6,
      term: 1,
      isInitiator,
      next,
      digests: Object.entries(digests).map(([id, digest]) => ({ database: Number(id), digest })),
      asks: false,
    });

  it("each database is compared on its own, and only the confirmed digests are logged", () => {
    read({ 7: "a", 8: "wrong", 9: "c" });
    end();
    answer(2, { 7: "a", 8: "b" });
    answer(3, { 7: "other", 8: "b" });
    expect(events).toEqual(["8 differs at 6, take one of 2,3"]);
    role = "leader";
    check.sweep();
    expect(proposed).toEqual([contentCodec.encode({ index: 6, digest: '{"7":"a"}' })]);
  });

  it("without a majority, the leader's content is chosen once every voter has answered", () => {
    begin([1, 2, 3, 4]);
    read({ 7: "a" });
    end();
    answer(2, { 7: "b" }, true);
    answer(3, { 7: "c" });
    expect(events).toEqual([]);
    answer(4, { 7: "d" });
    expect(events).toEqual(["7 differs at 6, take one of 2 (disputed)"]);
  });

  it("a database that another node has postponed is not disputed, and begins the next round", () => {
    read({ 7: "a", 8: "b" });
    end();
    answer(2, { 7: "a", 8: "other" }, true);
    answer(3, { 7: "a" }, false, 8);
    expect(events).toEqual([]);
    role = "leader";
    expect(untilReading()).toBe(60_000);
    expect(scopes.at(-1)?.from).toBe(8);
  });

  it("a database that a slow node has postponed is checked even if a later round has begun", () => {
    read({ 7: "a", 8: "b" });
    end(9);
    const payload = contentCodec.encode({ index: 0, digest: "", from: 9 });
    check.admit([{ ...write(9), payload }]);
    reading?.opened({ index: 8, term: 1 });
    end();
    answer(3, { 7: "a" }, false, 8);
    role = "leader";
    expect(untilReading()).toBe(60_000);
    expect(scopes.at(-1)?.from).toBe(8);
  });

  it("a file that could be read, but is damaged, has no vote", () => {
    read({ 7: "a" });
    reading?.damaged({ id: 7, name: "a", generation: 0, fault: null }, ["bad cell"]);
    end();
    answer(2, { 7: "b" }, true);
    answer(3, { 7: "b" });
    expect(events).toEqual(["a is damaged: bad cell"]);
  });

  it("a skipped database is a problem until a later round has covered it", () => {
    read({ 7: "a" });
    reading?.unchecked(8, 'database "large" was not checked');
    end(9);
    const later = (index: number, from: number) => {
      const payload = contentCodec.encode({ index: 0, digest: "", from });
      check.admit([{ ...write(index), payload }]);
      reading?.opened({ index: index - 1, term: 1 });
      end();
      return check.problems();
    };
    expect(later(9, 9)).toMatchObject([{ message: expect.stringContaining('"large"') }]);
    expect(later(12, 0)).toEqual([]);
  });

  it("a damaged file is reported for repair, unless it is quarantined already", () => {
    read({});
    reading?.damaged({ id: 7, name: "a", generation: 0, fault: null }, ["one", "two"]);
    reading?.damaged({ id: 8, name: "b", generation: 0, fault: "known" }, ["three"]);
    expect(events).toEqual(["a is damaged: one"]);
  });
});

describe("a round that balsa verify requests", () => {
  const payload = contentCodec.encode({
    index: 0,
    digest: "",
    from: 0,
    deep: true,
    isRequested: true,
  });
  const follow = (index: number) => {
    check.admit([{ ...write(index), payload }]);
    reading?.opened({ index: index - 1, term: 1 });
    return reading;
  };
  const stateAt = (index: number) => check.result({ index, term: 1 }).state;
  const request = () =>
    check.request(
      { from: 0, deep: true },
      {
        done: ({ index }) => events.push(`began at ${index}`),
        failed: ({ code }) => events.push(code),
      },
    );

  it("only a leader begins a requested round, and the daily check keeps its schedule", () => {
    request();
    role = "leader";
    const dueMs = untilReading();
    clock = new Clock();
    begin([1, 2, 3]);
    check.sweep();
    request();
    reading?.ready();
    transaction?.opened({ node: 1, index: 10, lagMs: 0 }, new Uint8Array(0));
    reading?.opened({ index: 10, term: 1 });
    reading?.ended(null, 70);
    expect(events).toEqual([
      "NOT_LEADER",
      "writes held",
      "snapshot",
      "writes continue",
      "began at 11",
    ]);
    expect(proposed).toEqual([payload]);
    expect(untilReading()).toBe(dueMs);
  });

  it("a leader refuses a third concurrent round", () => {
    role = "leader";
    for (let count = 0; count < 3; count += 1) request();
    expect(events).toEqual(["OVERLOADED"]);
  });

  it("a node returns its tables only once a difference has been reported for repair", () => {
    expect(stateAt(6)).toBe("waiting");
    follow(6);
    expect([stateAt(6), scopes[0]?.deep]).toEqual(["reading", true]);
    finish("wrong");
    receive(2, 6, "same");
    expect(stateAt(6)).toBe("waiting");
    receive(3, 6, "same");
    expect(events.at(-1)).toBe("differs at 6, take one of 2,3");
    check.replaced();
    expect(check.result({ index: 6, term: 1 })).toMatchObject({
      state: "done",
      tables: [{ database: 0, name: "t", hash: "wrong" }],
    });
  });

  it("a node has no result if it passed the round's entry, or took its snapshots at another index", () => {
    applied = 6;
    check.admit([beginning(9)]);
    finish("same", "same", 7);
    expect([stateAt(6), stateAt(9)]).toEqual(["skipped", "skipped"]);
  });

  it("a follower reads two rounds at a time, and gives up the oldest for a third", () => {
    for (const index of [6, 7, 8]) follow(index);
    expect([6, 7, 8].map(stateAt)).toEqual(["skipped", "reading", "reading"]);
  });

  it("a node that finishes last answers the nodes that have already asked", () => {
    follow(6);
    for (const node of [2, 3]) receive(node, 6, "same", true);
    finish("same");
    expect(sent.map(({ to }) => to)).toEqual([2, 3]);
  });
});

describe("a file that was copied from another node", () => {
  /** Reads database 1 in the round that begins at `index`, and receives the others' digests. */
  function vote(index: number, own: string, ...others: [digest: string, isCopy?: true][]): void {
    check.admit([beginning(index)]);
    reading?.opened({ index: index - 1, term: 1 });
    reading?.database({ id: 1, digests: { content: "", all: own }, tables: [] });
    reading?.ended(null, undefined);
    for (const [at, [digest, isCopy]] of others.entries()) {
      const digests = [{ database: 1, digest, ...(isCopy && { isCopy }) }];
      check.received(at + 2, { index, term: 1, isInitiator: false, digests, asks: false });
    }
  }
  const differences = () => events.filter((event) => event.includes("differs"));
  const TIE = "1 differs at 6, take one of  (disputed)";

  it("a copy and its source do not outvote a third node", () => {
    vote(6, "right", ["wrong"], ["wrong", true]);
    expect(differences()).toEqual([TIE]);
  });

  it("a source that its copy has confirmed leaves service when a third node differs", () => {
    vote(6, "wrong", ["wrong", true], ["right"]);
    expect(differences()).toEqual([TIE]);
  });

  it("two independent files outvote a copy", () => {
    fetchedIndex = 3;
    vote(6, "wrong", ["right"], ["right"]);
    expect(differences()).toEqual(["1 differs at 6, take one of 2,3"]);
  });

  function isCopy(index: number): boolean | undefined {
    vote(index, "same", ["same"], ["same"]);
    return sent.at(-1)?.report.digests[0]?.isCopy;
  }

  it("a confirmed copy is still a witness after a restart", () => {
    fetchedIndex = 3;
    isCopy(4);
    begin([1, 2, 3]);
    vote(6, "right", ["wrong"], ["right"]);
    expect(differences()).toEqual([]);
  });

  it.each([2, 5, 9])("a stored confirmation does not cover a later fetch at index %i", (index) => {
    fetchedIndex = 3;
    isCopy(6);
    begin([1, 2, 3]);
    fetchedIndex = index;
    expect(isCopy(10)).toBe(true);
  });

  it("replacing all files ends their confirmations", () => {
    fetchedIndex = 3;
    isCopy(6);
    check.replaced();
    begin([1, 2, 3]);
    expect(isCopy(10)).toBe(true);
  });

  it("a round does not confirm a file that was fetched after it began", () => {
    fetchedIndex = 6;
    expect([isCopy(6), isCopy(8)]).toEqual([true, true]);
  });

  it("confirmations are stored once for a round, and only if they are new", () => {
    const digests = [1, 2, 3].map((database) => ({ database, digest: "same" }));
    for (const index of [4, 6, 8]) {
      check.admit([beginning(index)]);
      reading?.opened({ index: index - 1, term: 1 });
      for (const { database: id } of digests)
        reading?.database({ id, digests: { content: "", all: "same" }, tables: [] });
      reading?.ended(null, undefined);
      for (const node of [2, 3])
        check.received(node, { index, term: 1, isInitiator: false, digests, asks: false });
      fetchedIndex = 5;
    }
    expect(stored).toEqual([new Map([1, 2, 3].map((id) => [id, 5]))]);
  });

  it("a copy is a witness once all voters have agreed with it, and until the next fetch", () => {
    fetchedIndex = 3;
    expect([isCopy(6), isCopy(8)]).toEqual([true, undefined]);
    fetchedIndex = 8;
    expect(isCopy(10)).toBe(true);
  });
});

it("a difference is found even if the deciding vote arrives many rounds later", () => {
  for (let index = 6; index < 160; index += 1) {
    check.admit([beginning(index)]);
    finish(index === 6 ? "wrong" : "same", null, index - 1);
    receive(2, index, "same");
  }
  receive(3, 6, "same");
  expect(events.at(-1)).toBe("differs at 6, take one of 2,3");
});
