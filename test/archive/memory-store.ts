/** An in-memory store for tests that make many requests. */

import { createHash } from "node:crypto";
import {
  type FolderPage,
  ObjectMissing,
  type ObjectStore,
  type StoredObject,
} from "../../src/archive/store.ts";

const versions = new WeakMap<Buffer, string>();

/** Hashes each buffer once, because long tests list the same objects thousands of times. */
function versionOf(content: Buffer): string {
  const version = versions.get(content) ?? createHash("md5").update(content).digest("hex");
  versions.set(content, version);
  return version;
}

export class MemoryStore implements ObjectStore {
  readonly name = "memory";
  readonly objects = new Map<string, Buffer>();
  /** Number of keys that listings have returned. */
  listed = 0;
  /** Number of requests that a bucket with pages of `pageKeys` would have received. */
  requests = 0;
  pageKeys = 1_000;

  async put(key: string, content: Uint8Array): Promise<string> {
    this.requests += 1;
    const copy = Buffer.from(content);
    this.objects.set(key, copy);
    return versionOf(copy);
  }

  /** Replaces an object with a changed copy, which has a new version. */
  overwrite(key: string, change: (content: Buffer) => void): void {
    const copy = Buffer.from(this.objects.get(key) as Buffer);
    change(copy);
    this.objects.set(key, copy);
  }

  async get(key: string): Promise<Buffer> {
    this.requests += 1;
    const content = this.objects.get(key);
    if (content === undefined) throw new ObjectMissing(key);
    return content;
  }

  async *list(prefix: string, after = ""): AsyncGenerator<StoredObject> {
    const keys = [...this.objects.keys()].filter((key) => key.startsWith(prefix) && key > after);
    this.requests += 1;
    for (const [at, key] of keys.sort().entries()) {
      if (at > 0 && at % this.pageKeys === 0) this.requests += 1;
      this.listed += 1;
      const content = this.objects.get(key) ?? Buffer.alloc(0);
      yield { key, bytes: content.length, version: versionOf(content) };
    }
  }

  async subfolders(prefix: string, after: string): Promise<FolderPage> {
    const paths = [...this.objects.keys()].filter((key) => key.startsWith(prefix));
    const names = paths.flatMap((key) => key.slice(prefix.length).split("/").slice(0, -1)[0] ?? []);
    const later = [...new Set(names)].filter((name) => name > after).sort();
    this.requests += 1;
    return { names: later.slice(0, this.pageKeys), isTruncated: later.length > this.pageKeys };
  }

  async folders(): Promise<string[]> {
    return [...new Set([...this.objects.keys()].map((key) => key.split("/")[0] ?? ""))].sort();
  }

  async remove(key: string): Promise<void> {
    this.objects.delete(key);
  }

  async removeLeftovers(): Promise<void> {}
}
