/** One user's sessions and stored responses must not evict another user's. */

import Database from "better-sqlite3";
import { expect, onTestFinished, test } from "vitest";
import { SESSION_SCHEMA } from "../../../../src/engine/shared/tables/meta-table.ts";
import {
  DEFAULT_SESSION_LIMITS,
  type SessionLimits,
  Sessions,
} from "../../../../src/engine/writer/database/sessions.ts";
import type { WriteContext } from "../../../../src/wire/generated/messages.ts";

function open(limits: Partial<SessionLimits>) {
  const database = new Database(":memory:").exec(SESSION_SCHEMA);
  onTestFinished(() => void database.close());
  return { database, sessions: new Sessions(database, { ...DEFAULT_SESSION_LIMITS, ...limits }) };
}

function firstWrite(session: number, user: string): WriteContext {
  return { session, user, sequence: 1, acknowledgedThrough: 0, timeMs: session } as WriteContext;
}

test.each([{ sessions: 4 }, { allRememberedBytes: 5_000 }])(
  "a user who exceeds %o loses only their own sessions",
  (limits) => {
    const { sessions } = open(limits);
    for (let id = 1; id <= 20; id += 1) {
      const user = id === 1 ? "quiet" : "greedy";
      sessions.open(id, id, user);
      sessions.remember(firstWrite(id, user), new Uint8Array(1_000), id);
    }
    expect(sessions.admit(firstWrite(1, "quiet"))?.index).toBe(1);
    expect(() => sessions.admit(firstWrite(2, "greedy"))).toThrow(/does not exist/);
  },
);

test("a large response is stored in small rows and is intact after a restart", () => {
  const { database, sessions } = open({});
  const answer = Buffer.alloc(200_000, "abcdefg");
  sessions.open(1, 1, "app");
  sessions.remember(firstWrite(1, "app"), answer, 2);
  sessions.flush();
  const largest = database.prepare("SELECT max(length(answers)) FROM balsa_session").pluck().get();
  expect(largest).toBeLessThanOrEqual(32 * 1024);
  sessions.load(2);
  expect(answer.equals(sessions.admit(firstWrite(1, "app"))?.result ?? Buffer.alloc(0))).toBe(true);
});
