import { expect, onTestFinished, test, vi } from "vitest";
import type { Client } from "../../src/client/client.ts";
import { FileUpload } from "../../src/client/load-database.ts";
import type { ResolvedCallOptions } from "../../src/client/options.ts";
import { Statement } from "../../src/client/statement.ts";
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
    message: expect.stringContaining("node 3 has 5120 MiB free, and needs 7168 MiB"),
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

const late = (facts = {}) => new BalsaError("DEADLINE_EXCEEDED", "late", { facts });

test.each([
  ["waits for a slow archive", late({ archive: "behind" }), [1, 1, 2]],
  ["fails if the archive cannot be written", late(), [1, "late"]],
  ["continues without an archive", new BalsaError("REFUSED", "no archive"), [1]],
])("an upload that is 1 GiB ahead %s", async (_, error, expected) => {
  let index = 0;
  const run = vi.spyOn(Statement.prototype, "run");
  run.mockImplementation(async () => ({ index: ++index }) as never);
  onTestFinished(() => run.mockRestore());
  const events: (number | string)[] = [];
  const archived = async (oldest: number) => {
    if (events.push(oldest) === 1) throw error;
  };
  const upload = uploadTo({ archived });
  const part = Object.defineProperty(new Uint8Array(1), "length", { value: GIB / 64 });
  const write = async () => {
    for (let at = 0; at < 66; at += 1) await upload.write(part, at, 0);
  };
  vi.spyOn(upload, "begin").mockResolvedValue();
  vi.spyOn(upload, "drop").mockResolvedValue();
  await write().catch(({ message }) => events.push(message));
  expect(events).toEqual(expected);
});
