/** The contract that every object store must satisfy. */

import { expect } from "vitest";
import { ObjectMissing, type ObjectStore } from "../../src/archive/store.ts";

async function keys(store: ObjectStore, prefix: string, after?: string): Promise<string[]> {
  const found: string[] = [];
  for await (const { key } of store.list(prefix, after)) found.push(key);
  return found;
}

/** Runs the contract checks on a store, which must be empty. */
export async function expectStore(store: ObjectStore): Promise<void> {
  expect(await keys(store, "a/")).toEqual([]);
  expect(await store.folders()).toEqual([]);
  await expect(store.get("a/none")).rejects.toThrow(ObjectMissing);

  const content = Buffer.from([0, 1, 2, 255, 10, 13]);
  const names = ["a/0001-x", "a/0002-x/1", "a/0002-x/2", "a/0010-y", "b/1"];
  for (const key of names) await store.put(key, content, true);
  expect((await store.get("a/0002-x/1")).equals(content)).toBe(true);
  await store.put("a/0002-x/1", content);
  expect(await store.folders()).toEqual(["a", "b"]);
  const subfolders = async (after: string) => (await store.subfolders("a/", after)).names;
  expect(await Promise.all(["", "0002", "0002-x"].map(subfolders))).toEqual([
    ["0002-x"],
    ["0002-x"],
    [],
  ]);
  expect(await keys(store, "a/")).toEqual(names.slice(0, 4));
  expect(await keys(store, "a/", "a/0001~")).toEqual(names.slice(1, 4));
  expect(await keys(store, "a/", "a/0002-x/1")).toEqual(names.slice(2, 4));
  expect(await keys(store, "a/", "a/0010~")).toEqual([]);
  for await (const before of store.list("b/")) {
    expect(before.bytes).toBe(content.length);
    const version = await store.put("b/1", content.subarray(1));
    expect(version).not.toBe(before.version);
    for await (const after of store.list("b/")) expect(after.version).toBe(version);
  }

  await store.remove("a/0010-y");
  await store.remove("a/0010-y");
  expect(await keys(store, "a/")).toEqual(names.slice(0, 3));
  await store.put("a/empty", new Uint8Array(0));
  expect((await store.get("a/empty")).length).toBe(0);
}
