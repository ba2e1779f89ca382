/** An in-memory store for tests that make many requests. */

import { createHash } from "node:crypto";
import { ObjectMissing, type ObjectStore, type StoredObject } from "../../src/archive/store.ts";

const versionOf = (content: Uint8Array) => createHash("md5").update(content).digest("hex");

export class MemoryStore implements ObjectStore {
  readonly name = "memory";
  readonly objects = new Map<string, Buffer>();
  /** Number of keys that listings have returned. */
  listed = 0;

  async put(key: string, content: Uint8Array): Promise<string> {
    this.objects.set(key, Buffer.from(content));
    return versionOf(content);
  }

  async get(key: string): Promise<Buffer> {
    const content = this.objects.get(key);
    if (content === undefined) throw new ObjectMissing(key);
    return content;
  }

  async *list(prefix: string, after = ""): AsyncGenerator<StoredObject> {
    const keys = [...this.objects.keys()].filter((key) => key.startsWith(prefix) && key > after);
    for (const key of keys.sort()) {
      this.listed += 1;
      const content = this.objects.get(key) ?? Buffer.alloc(0);
      yield { key, bytes: content.length, version: versionOf(content) };
    }
  }

  async folders(): Promise<string[]> {
    return [...new Set([...this.objects.keys()].map((key) => key.split("/")[0] ?? ""))].sort();
  }

  async remove(key: string): Promise<void> {
    this.objects.delete(key);
  }

  async removeLeftovers(): Promise<void> {}
}
