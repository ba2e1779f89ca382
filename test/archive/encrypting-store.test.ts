import { createDecipheriv, hkdfSync, randomBytes } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { crc32, gzipSync } from "node:zlib";
import { afterAll, beforeEach, expect, test } from "vitest";
import {
  ArchiveKey,
  ArchiveKeyError,
  readKeys,
} from "../../src/archive/encryption/archive-keys.ts";
import { EncryptingStore } from "../../src/archive/encryption/encrypting-store.ts";
import { ObjectNotAuthentic } from "../../src/archive/store.ts";
import { MemoryStore } from "./memory-store.ts";
import { expectStore } from "./store-contract.ts";

const SECRET = randomBytes(32);
const [KEY, OTHER] = [new ArchiveKey(SECRET), new ArchiveKey(randomBytes(32))];
const CONTENT = Buffer.from("some content");
const dir = mkdtempSync(join(tmpdir(), "balsa-keys-"));

let bucket: MemoryStore;
let stored: Buffer;

const withKeys = (...keys: ArchiveKey[]) => new EncryptingStore(bucket, keys);

function read(content: Buffer, name = "a/b"): Promise<Buffer> {
  bucket.objects.set(name, content);
  return withKeys(KEY).get(name);
}

beforeEach(async () => {
  bucket = new MemoryStore();
  await withKeys(KEY).put("a/b", CONTENT);
  stored = await bucket.get("a/b");
});

afterAll(() => rmSync(dir, { recursive: true }));

test("an encrypting store satisfies the contract of a store, with and without a key", async () => {
  for (const keys of [[KEY], []]) await expectStore(new EncryptingStore(new MemoryStore(), keys));
});

test("an object can be decrypted by following the documented format", () => {
  const derive = (info: string, salt: Buffer, bytes: number) =>
    Buffer.from(hkdfSync("sha256", SECRET, salt, info, bytes));
  expect(stored.toString("latin1", 0, 9)).toBe("BALSAENC\x01");
  expect(stored.subarray(9, 17)).toEqual(derive("balsa archive key id", Buffer.alloc(0), 8));
  expect(stored.readUInt32LE(49)).toBe(crc32(stored.subarray(0, 49)));
  const derived = derive("balsa archive object", stored.subarray(17, 49), 44);
  const decipher = createDecipheriv("aes-256-gcm", derived.subarray(0, 32), derived.subarray(32));
  decipher.setAAD(Buffer.concat([stored.subarray(0, 53), Buffer.from("a/b")]));
  decipher.setAuthTag(stored.subarray(-16));
  const parts = [decipher.update(stored.subarray(53, -16)), decipher.final()];
  expect(Buffer.concat(parts)).toEqual(CONTENT);
});

test("the same content is encrypted differently each time", async () => {
  await withKeys(KEY).put("a/b", CONTENT);
  expect((await bucket.get("a/b")).subarray(53)).not.toEqual(stored.subarray(53));
});

test("a changed, truncated, extended or renamed object is reported as damaged, never as a wrong key", async () => {
  for (let at = 0; at < stored.length; at += 1) {
    const changed = Buffer.from(stored);
    changed.writeUInt8(stored.readUInt8(at) ^ 1, at);
    await expect(read(changed), `byte ${at}`).rejects.toThrow(ObjectNotAuthentic);
    await expect(read(stored.subarray(0, at)), `${at} bytes`).rejects.toThrow(ObjectNotAuthentic);
  }
  await expect(read(Buffer.concat([stored, Buffer.of(0)]))).rejects.toThrow(ObjectNotAuthentic);
  await expect(read(stored, "other/b")).rejects.toThrow(ObjectNotAuthentic);
  expect(await read(stored)).toEqual(CONTENT);
});

test("any listed key decrypts, and the error for a missing key names its id", async () => {
  expect(await withKeys(OTHER, KEY).get("a/b")).toEqual(CONTENT);
  await expect(withKeys().get("a/b")).rejects.toThrow(`with key ${KEY.id}: pass the file`);
  const wrong = `with key ${KEY.id}, but the key file has only ${OTHER.id}`;
  await expect(withKeys(OTHER).get("a/b")).rejects.toThrow(wrong);
});

test("an unencrypted object is refused with a key", async () => {
  for (const plain of [gzipSync(CONTENT), Buffer.from('{\n "balsa": "base"}')]) {
    await expect(read(plain)).rejects.toThrow(ArchiveKeyError);
    await expect(read(plain)).rejects.toThrow("is not encrypted");
  }
});

test("an object in a newer format asks for an upgrade", async () => {
  stored.writeUInt8(2, 8);
  stored.writeUInt32LE(crc32(stored.subarray(0, 49)), 49);
  await expect(read(stored)).rejects.toThrow("upgrade Balsa");
});

test("a key file may have comments and blank lines, and its errors never quote a key", () => {
  const [path, hex] = [join(dir, "keys"), SECRET.toString("hex")];
  const idsIn = (text: string) => {
    writeFileSync(path, text);
    return readKeys(path).map(({ id }) => id);
  };
  expect(idsIn(`# new\r\n${hex.toUpperCase()} # 2026\r\n\n${hex}`)).toEqual([KEY.id, KEY.id]);
  expect(() => idsIn("# none\n")).toThrow("contains no archive key");
  expect(() => idsIn(`${hex}\n${hex.slice(1)}`)).toThrow(/^line 2 (?!.*[0-9a-f]{32})/);
  expect(() => readKeys(hex)).toThrow(/^(?!.*[0-9a-f]{32}).*not the key itself/);
  expect(() => readKeys(join(dir, "missing"))).toThrow(/missing" \(ENOENT\)/);
});
