import { afterEach, expect, test } from "vitest";
import { overloaded } from "../../src/model/overload.ts";
import { ask, FakeNode, MONITOR, refusal, serve, sqlClient } from "./fake-node.ts";
import { closeEverything } from "./loopback.ts";

afterEach(closeEverything);

test("an overload refusal is counted once, whether it ends a call or a single request on a stream", async () => {
  const node = new FakeNode();
  node.onExecute = (_call, sink) => sink.failed(overloaded("rememberedBytes", 1));
  const limits: unknown[] = [];
  const { address } = await serve(node, {
    monitor: { ...MONITOR, sent: ({ facts }) => limits.push(facts["limit"]) },
  });
  const client = sqlClient(address);
  await refusal(ask((answer) => client.Execute({}, answer)));
  node.full = overloaded("pendingWrites", 1);
  const stream = client.Connect().on("error", () => {});
  stream.write({ requests: [{ id: 1, execute: {} }] });
  await new Promise((resolve) => stream.once("data", resolve));
  expect(limits).toEqual(["rememberedBytes", "pendingWrites"]);
});
