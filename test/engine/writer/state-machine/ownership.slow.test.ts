/** Tests the steps of a move between two state machines, in and out of order. */

import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { copyOne } from "../../../../src/engine/shared/copies/copy-databases.ts";
import { DIRECTORY, SHARD_MARK } from "../../../../src/model/moves.ts";
import { databaseTokenSetting, TOKEN_SETTING } from "../../../../src/model/users.ts";
import {
  activation,
  encodeCatalogChange,
  moveChange,
  ticketOf,
  uploadName,
} from "../../../../src/wire/catalog-codec.ts";
import type { Move, MovedToken } from "../../../../src/wire/generated/messages.ts";
import { cases, seed } from "../../../support/runner/cases.ts";
import { randomOf } from "../../../support/runner/random.ts";
import { failureOf, freshPath, type TestLeader } from "../../support/engine-harness.ts";
import {
  change,
  contentsOf,
  filesOf,
  leaderWith,
  on,
  readersOf,
  stage,
} from "../../support/named-harness.ts";

const ROUTE = { source: "1", cluster: "2", shard: "b", endpoints: "b:4001" };
const PAUSE_MS = 100;
const INSERT = "INSERT INTO t VALUES (?)";
const TOKEN = { sha256: "a".repeat(64), database: "a", role: "write", expiresMs: 0 } as const;

/** Moves the database "a" one step at a time. Each step returns "ok" or the code of its failure. */
class Mover {
  readonly source: TestLeader;
  readonly target: TestLeader;
  readonly secret: string;

  constructor(source = leaderWith("a"), target = leaderWith(), secret = "secret") {
    this.source = source;
    this.target = target;
    this.secret = secret;
  }

  step(step: Move["step"], more: Partial<Move> = {}, upload = {}): string {
    const leader = step === "receive" || step === "activate" ? this.target : this.source;
    const move = {
      step,
      ticket: ticketOf(this.secret),
      secret: this.secret,
      route: ROUTE,
      pauseMs: PAUSE_MS,
      ...more,
    };
    const outcome = leader.execute(encodeCatalogChange({ ...moveChange("a", move), ...upload }));
    leader.commit();
    return "failure" in outcome ? outcome.failure.code : "ok";
  }

  async receive(tokens: MovedToken[] = []): Promise<string> {
    const [path, staging] = [freshPath(), `_${this.target.log.length}`];
    if (!filesOf(this.source.path).has("a")) return "DATABASE_MOVED";
    await copyOne(this.source.path, "a", path);
    return this.step("receive", { tokens }, stage(this.target, staging, readFileSync(path)));
  }

  async prepare(tokens?: MovedToken[]): Promise<this> {
    expect([this.step("leave"), this.step("freeze"), await this.receive(tokens)]).toEqual([
      "ok",
      "ok",
      "ok",
    ]);
    return this;
  }
}

test("a write that is retried on the target finds its result from the source", async () => {
  const mover = new Mover();
  const { source, target } = mover;
  source.transact("openSession", on("a", { seed: 0 }));
  const write = on("a", { session: 1, sequence: 1 });
  const result = source.run(INSERT, [1], write);
  await mover.prepare();
  for (const leader of [source, target])
    expect(leader.fail(INSERT, [2], on("a")).code).toBe("DATABASE_FROZEN");
  expect(readersOf(source.path).read("a")).toEqual([1]);
  mover.step("release");
  expect(source.fail(INSERT, [1], write)).toMatchObject({
    code: "DATABASE_MOVED",
    facts: { ...ROUTE, secret: "secret" },
  });
  expect(() => readersOf(source.path).read("a")).toThrow("b:4001");
  expect(failureOf(change(source, "create", "a")).code).toBe("DATABASE_MOVED");
  mover.step("activate");
  expect(target.run(INSERT, [1], write)).toEqual(result);
});

test("a freeze outlasts a new writer but not its time limit, and then cannot be renewed or released", async () => {
  const mover = await new Mover().prepare();
  const { source } = mover;
  source.reopen();
  expect(source.fail(INSERT, [1], on("a")).code).toBe("DATABASE_FROZEN");
  source.run(INSERT, [1], on("a", { timeMs: source.timeMs + PAUSE_MS }));
  // The clock is now behind that of the write, as it can be on a new leader.
  source.reopen();
  expect([mover.step("freeze"), mover.step("release")]).toEqual(["REFUSED", "REFUSED"]);
});

test("a freeze that is renewed in time keeps writes waiting, and can be released", async () => {
  const mover = await new Mover().prepare();
  const { source } = mover;
  source.timeMs += PAUSE_MS - 10;
  expect(mover.step("freeze")).toBe("ok");
  source.timeMs += PAUSE_MS - 10;
  expect(source.fail(INSERT, [1], on("a")).code).toBe("DATABASE_FROZEN");
  expect(mover.step("release")).toBe("ok");
});

test("a freeze that ends amid pipelined writes does not reorder them", async () => {
  const mover = new Mover();
  const { source } = mover;
  source.transact("openSession", on("a", { seed: 0 }));
  const write = (sequence: number) =>
    source.batch(
      [{ sql: INSERT, args: [sequence] }],
      on("a", { session: 1, sequence, follows: sequence - 1 }),
    ).kind;
  await mover.prepare();
  expect(write(1)).toBe("failure");
  mover.step("cancel");
  expect([2, 1, 2].map(write)).toEqual(["failure", "proposal", "proposal"]);
});

test("a new database replaces the arriving copy of a dropped one, without its tokens", async () => {
  const mover = await new Mover().prepare([TOKEN]);
  const { target } = mover;
  target.execute(encodeCatalogChange({ verb: "create", name: "a", placed: true }));
  mover.step("activate");
  expect(target.fail(INSERT, [1], on("a")).message).toContain("no such table");
  expect(target.fail(INSERT, [1], on("a", { user: "database:a", token: TOKEN.sha256 })).code).toBe(
    "UNAUTHENTICATED",
  );
});

test("a change that is meant for a dropped database is refused for a new one of the same name", () => {
  const leader = leaderWith();
  const run = (verb: "create" | "drop" | "replace", identity: string) =>
    leader.execute(encodeCatalogChange({ verb, name: "a", identity }));
  expect(run("create", "old").kind).toBe("proposal");
  expect(run("drop", "old").kind).toBe("proposal");
  run("create", "new");
  for (const verb of ["drop", "replace"] as const)
    expect(failureOf(run(verb, "old")).message).toContain("has been reused");
});

test("a drop also drops the uploads of that database, and no others", () => {
  const [own, other] = [uploadName("a", 1, "x"), uploadName("b", 1, "x")];
  const leader = leaderWith("a", own, other);
  change(leader, "drop", "a");
  leader.commit();
  for (const path of [leader.path, leader.follower(() => 9)])
    expect([...filesOf(path).keys()]).toEqual(["main", other]);
});

test("a move cannot continue with a database that was dropped and created again", () => {
  const mover = new Mover();
  mover.step("leave");
  for (const verb of ["drop", "create"] as const) change(mover.source, verb, "a");
  expect(mover.step("freeze")).toBe("REFUSED");
});

test("the target waits until its clock has reached the database's last write", async () => {
  const mover = new Mover();
  mover.source.run(INSERT, [1], on("a", { timeMs: mover.source.timeMs + 5 }));
  mover.step("leave");
  expect(await mover.receive()).toBe("DATABASE_FROZEN");
  mover.target.timeMs += 5;
  expect(await mover.receive()).toBe("ok");
});

test("a tenant can activate its own database with the secret, and can take no other step", async () => {
  const mover = await new Mover().prepare([TOKEN]);
  const { source, target } = mover;
  const tenant = on("a", { user: "database:a", token: TOKEN.sha256 });
  const ticket = ticketOf("secret");
  expect(mover.step("activate", { secret: "guess" })).toBe("REFUSED");
  for (const forbidden of [
    activation("other", "secret"),
    moveChange("a", { step: "cancel", ticket, secret: "secret" }),
  ])
    expect(failureOf(target.execute(encodeCatalogChange(forbidden), tenant)).code).toBe(
      "PERMISSION_DENIED",
    );
  mover.step("release");
  source.execute(encodeCatalogChange(activation("a", "secret")), on("a"));
  expect(source.fail(INSERT, [1], on("a")).code).toBe("DATABASE_MOVED");
  target.execute(encodeCatalogChange(activation("a", "secret")), tenant);
  expect(target.run(INSERT, [1], tenant).changes).toBe(1);
});

test("the source does not pretend to revoke a token that has been copied to the target", async () => {
  const mover = new Mover();
  const { name, value } = databaseTokenSetting(TOKEN);
  mover.source.set(name, value);
  const revoke = () => failureOf(mover.source.set(TOKEN_SETTING + TOKEN.sha256, "")).code;
  await mover.prepare([TOKEN]);
  expect(revoke()).toBe("DATABASE_FROZEN");
  mover.step("release");
  expect(revoke()).toBe("DATABASE_MOVED");
});

test("a shard creates no database on its own, and only administrators write to the directory", () => {
  const leader = leaderWith(SHARD_MARK, DIRECTORY);
  leader.set("user.ada", "write");
  expect(failureOf(change(leader, "create", "a")).message).toContain("connectShards");
  expect(leader.fail(INSERT, [1], on(DIRECTORY, { user: "ada" })).code).toBe("PERMISSION_DENIED");
});

test.for(Array.from({ length: cases(30) }, (_, at) => seed * 100 + at))(
  "competing movers with late and repeated steps leave one owner that has every write (seed %i)",
  async (runSeed) => {
    const random = randomOf(runSeed);
    const pick = <T>(items: readonly T[]) => items[Math.floor(random() * items.length)] as T;
    const leaders = [leaderWith("a"), leaderWith(), leaderWith()];
    const owners = () => leaders.filter(({ path }) => filesOf(path).has("a"));
    const steps = ["leave", "freeze", "receive", "release", "activate"] as const;
    let movers: { mover: Mover; next: number }[] = [];
    const released: Mover[] = [];
    const written: number[] = [];
    for (let n = 0; n < 80; n += 1) {
      const [owner] = owners();
      if (owner !== undefined && (movers.length === 0 || random() < 0.1))
        movers.push({
          mover: new Mover(owner, pick(leaders.filter((each) => each !== owner)), `${n}`),
          next: 0,
        });
      const turn = pick(movers);
      const step = steps[turn.next++] ?? "activate";
      if (random() < 0.05) turn.mover.step("cancel");
      const outcome = step === "receive" ? await turn.mover.receive() : turn.mover.step(step);
      if (step === "release" && outcome === "ok") released.push(turn.mover);
      if (step === "activate" || outcome !== "ok") movers = movers.filter((each) => each !== turn);
      if (released.length > 0 && random() < 0.2)
        pick(released).step(pick(["release", "activate", "cancel"] as const));
      const elapsedMs = random() < 0.1 ? PAUSE_MS : 1;
      for (const leader of leaders) {
        leader.timeMs += elapsedMs;
        if (leader.batch([{ sql: INSERT, args: [n] }], on("a")).kind === "proposal")
          written.push(n);
        if (random() < 0.05) leader.reopen();
        leader.commit();
      }
      expect(owners().length).toBeLessThan(2);
    }
    expect(released.at(-1)?.step("activate")).toBe("ok");
    expect(owners().map(({ path }) => readersOf(path).read("a"))).toEqual([written]);
    for (const leader of leaders)
      expect(contentsOf(leader.follower(() => 9))).toEqual(contentsOf(leader.path));
  },
);
