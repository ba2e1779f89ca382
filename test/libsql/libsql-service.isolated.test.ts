import { expect, onTestFinished, test, vi } from "vitest";
import { Client } from "../../src/client/core/client.ts";
import { LibsqlService } from "../../src/libsql/libsql-service.ts";

test("the service keeps at most 256 idle clients, and never closes one that has an open stream", async () => {
  const service = new LibsqlService({ endpoints: ["127.0.0.1:1"] });
  onTestFinished(() => service.close());
  const close = vi.spyOn(Client.prototype, "close");
  const send = async (delegation: string, request: object, baton: string | null = null) => {
    const body = JSON.stringify({ baton, requests: [request] });
    const caller = { user: "ana", role: "read", delegation } as const;
    return JSON.parse((await service.answer({ path: "/v2/pipeline", body, caller })).text);
  };
  const { baton } = await send("open", { type: "store_sql", sql_id: 1, sql: "SELECT 1" });
  for (let token = 0; token < 300; token += 1) await send(`${token}`, { type: "close" });
  expect(close).toHaveBeenCalledTimes(301 - 256);
  // A new client for either token would evict another.
  await send("open", { type: "close" }, baton);
  await send("299", { type: "close" });
  expect(close).toHaveBeenCalledTimes(301 - 256);
});

test("a small request cannot expand to a huge amount of stored SQL", async () => {
  const service = new LibsqlService({ endpoints: ["127.0.0.1:1"] });
  onTestFinished(() => service.close());
  const requests = [
    { type: "store_sql", sql_id: 1, sql: "SELECT 1".padEnd(100_000) },
    { type: "batch", batch: { steps: Array(200).fill({ stmt: { sql_id: 1 } }) } },
  ];
  const caller = { user: "ana", role: "read", delegation: null } as const;
  const { text } = await service.answer({
    path: "/v2/pipeline",
    body: JSON.stringify({ requests }),
    caller,
  });
  expect(text).toMatch("expandedCharacters");
  expect(["ana", "eva"].map((user) => service.hasStreams(user))).toEqual([true, false]);
});
