/** Opens the archive of a cluster that is down, as a rewind or an undo does first. */

import { expect, test } from "vitest";
import type { OnEvent } from "../../src/model/operator.ts";
import { openPastArchive } from "../../src/recovery/past-database.ts";
import { freePorts } from "../../src/testing/free-ports.ts";

test("a long wait for a cluster that is down is announced, with its cause", async () => {
  const endpoint = `127.0.0.1:${await freePorts(1)}`;
  const events: Parameters<OnEvent>[0][] = [];
  const choice = { connection: { endpoints: [endpoint], deadlineMs: 6_000 }, database: "main" };
  await expect(openPastArchive(choice, (event) => events.push(event))).rejects.toMatchObject({
    code: "UNAVAILABLE",
  });
  const text = expect.stringContaining(`no node is responding at ${endpoint}; waiting up to 3 s`);
  expect(events).toEqual([{ kind: "warning", text }]);
});
