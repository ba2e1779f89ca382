import { setImmediate } from "node:timers/promises";
import { expect, onTestFinished, test, vi } from "vitest";
import type { Client } from "../../src/client/core/client.ts";
import { FileUpload } from "../../src/client/database/load-database.ts";
import type { ResolvedCallOptions } from "../../src/client/options/options.ts";
import { Statement } from "../../src/client/statement/statement.ts";
import { BalsaError } from "../../src/model/errors.ts";
import { DEFAULT_LIMITS } from "../../src/model/limits.ts";
import { performance } from "../../src/std/timers.ts";
import { encodePlainResult } from "../../src/wire/result-codec.ts";

const GIB = 2 ** 30;

function uploadTo(client: object, isBusy = false): FileUpload {
  const options = { deadlineMs: 1_000 } as ResolvedCallOptions;
  const routes = { linkOf: (_: unknown) => ({ isBusy }) };
  const upload = new FileUpload({ options: {}, routes, ...client } as Client, options, "a", "x");
  vi.spyOn(upload, "begin").mockResolvedValue();
  vi.spyOn(upload, "drop").mockResolvedValue();
  return upload;
}

/** Answers each part with the log index that `store` returns. */
function storeParts(store: () => Promise<number>): void {
  const run = vi.spyOn(Statement.prototype, "run");
  run.mockImplementation(async () => ({ index: await store() }) as never);
  onTestFinished(() => run.mockRestore());
}

async function uploadParts(upload: FileUpload, count: number, part = new Uint8Array(1)) {
  for (let at = 0; at < count; at += 1) await upload.write(part, at, 0);
  await upload.load({ verb: "create", name: "a" }, 0);
}

test.each([
  ["fast", 16, 1, false],
  ["slow", 1, 1_000, false],
  ["busy", 1, 1, true],
])(
  "an upload over a %s link has at most %i parts in flight",
  async (_, expected, partMs, isBusy) => {
    let [nowMs, pending, most] = [0, 0, 0];
    const clock = vi.spyOn(performance, "now").mockImplementation(() => nowMs);
    onTestFinished(() => clock.mockRestore());
    storeParts(async () => {
      most = Math.max(most, ++pending);
      await setImmediate();
      nowMs += partMs;
      return --pending;
    });
    const upload = uploadTo({ write: async () => {} }, isBusy);
    const onStored = vi.spyOn(upload, "onStored");
    await uploadParts(upload, 100);
    expect([most, pending]).toEqual([expected, 0]);
    expect(onStored).toHaveBeenCalledTimes(100);
  },
);

test("the deadline of a part grows with the number of parts ahead of it", async () => {
  const clock = vi.spyOn(performance, "now").mockReturnValue(0);
  onTestFinished(() => clock.mockRestore());
  const deadlines: number[] = [];
  const write = async (_: Uint8Array, { deadlineMs }: ResolvedCallOptions) => {
    return { index: deadlines.push(deadlineMs), result: encodePlainResult(1, null) };
  };
  await uploadParts(uploadTo({ write, requestLimits: DEFAULT_LIMITS }), 40);
  expect([deadlines[0], deadlines[39]]).toEqual([1_000, 150_000]);
});

test.each([1, 20, 40])("a file of 40 parts is not loaded if part %i fails", async (failing) => {
  let sent = 0;
  storeParts(async () => {
    const index = await setImmediate(++sent);
    if (index >= failing) throw new Error(`part ${index}`);
    return index;
  });
  const write = vi.fn();
  await expect(uploadParts(uploadTo({ write }), 40)).rejects.toThrow(`part ${failing}`);
  expect(write).not.toHaveBeenCalled();
});

test("a part is sent again if it was patched, even if its content has changed back", async () => {
  const store = vi.fn(async () => 1);
  storeParts(store);
  const upload = uploadTo({});
  const writeFile = async () => {
    for (const offset of [0, 8, 16]) await upload.write(new Uint8Array(8), offset, 24);
  };
  await writeFile();
  await upload.patch(Uint8Array.of(1, 1), [10], 24);
  store.mockClear();
  await writeFile();
  expect(store).toHaveBeenCalledOnce();
  expect(Statement.prototype.run).toHaveBeenLastCalledWith(8, new Uint8Array(8));
});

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
  storeParts(async () => ++index);
  const events: (number | string)[] = [];
  const archived = async (oldest: number) => {
    if (events.push(oldest) === 1) throw error;
  };
  const upload = uploadTo({ archived, write: async () => {} });
  const part = Object.defineProperty(new Uint8Array(1), "length", { value: GIB / 64 });
  await uploadParts(upload, 66, part).catch(({ message }) => events.push(message));
  expect(events).toEqual(expected);
});
