import { expect, test } from "vitest";
import type { Client } from "../../src/client/client.ts";
import { FileUpload } from "../../src/client/load-database.ts";
import type { ResolvedCallOptions } from "../../src/client/options.ts";
import { BalsaError } from "../../src/model/errors.ts";

const GIB = 2 ** 30;

function uploadTo(client: object): FileUpload {
  const options = { deadlineMs: 1_000 } as ResolvedCallOptions;
  return new FileUpload({ options: {}, ...client } as Client, options, "a", "x");
}

test("a copy is refused if any node lacks twice its size", async () => {
  const node = (id: number, freeBytes: number) => ({
    status: { id, usage: { disk: { freeBytes } } },
  });
  const nodes = [node(1, 100 * GIB), { status: null }, node(3, 5 * GIB)];
  const upload = uploadTo({ status: async () => ({ nodes }) });
  await upload.expect(2 * GIB);
  await expect(upload.expect(3 * GIB)).rejects.toMatchObject({
    code: "NO_SPACE",
    message: expect.stringContaining("node 3 has 5120 MiB free, and needs 6400 MiB"),
  });
});

test.each([
  [["200", "100"], "loaded"],
  [["200", "200"], "behind"],
])("a load is repeated only while the leader makes progress: %j", async (waiting, outcome) => {
  const write = async () => {
    const waitingParts = waiting.shift();
    if (waitingParts === undefined) return;
    throw new BalsaError("REFUSED", "behind", { facts: { waitingParts } });
  };
  const loaded = uploadTo({ write }).load({ verb: "create", name: "a" }, 0);
  expect(await loaded.then(() => "loaded").catch(({ message }) => message)).toBe(outcome);
});
