/**
 * The format of an encrypted object: AES-256-GCM, with a key and nonce that HKDF derives for this
 * object alone.
 *
 *    0   8  "BALSAENC"
 *    8   1  format version
 *    9   8  key id
 *   17  32  random salt
 *   49   4  CRC-32 of the preceding bytes, little-endian; it distinguishes a damaged key id from an
 *           unknown key
 *   53   n  ciphertext
 * 53+n  16  authentication tag, which also covers the header and the object's name
 *
 * docs/decisions/security.md#archive-encryption specifies the derivation.
 */

import { createCipheriv, createDecipheriv, randomBytes } from "node:crypto";
import { checksum } from "../../std/crc.ts";
import { type ArchiveKey, KEY_ID_BYTES } from "./archive-keys.ts";

export const VERSION = 1;

const MAGIC = Buffer.from("BALSAENC");
const KEY_ID_AT = MAGIC.length + 1;
const SALT_AT = KEY_ID_AT + KEY_ID_BYTES;
const SALT_BYTES = 32;
const CHECKSUM_AT = SALT_AT + SALT_BYTES;
const HEADER_BYTES = CHECKSUM_AT + 4;
const TAG_BYTES = 16;
const CIPHER = "aes-256-gcm";
const CIPHER_KEY_BYTES = 32;
const NONCE_BYTES = 12;

/** How much larger an encrypted object is than its content. */
export const OVERHEAD_BYTES = HEADER_BYTES + TAG_BYTES;

export interface EncryptionHeader {
  readonly version: number;
  readonly keyId: string;
}

/**
 * Returns the header of an encrypted object, or null if the object is not encrypted or its header
 * is damaged.
 */
export function readHeader(stored: Buffer): EncryptionHeader | null {
  if (stored.length < HEADER_BYTES || !stored.subarray(0, MAGIC.length).equals(MAGIC)) return null;
  if (stored.readUInt32LE(CHECKSUM_AT) !== checksum(stored, 0, CHECKSUM_AT)) return null;
  const keyId = stored.toString("hex", KEY_ID_AT, SALT_AT);
  return { version: stored.readUInt8(MAGIC.length), keyId };
}

export function encrypt(key: ArchiveKey, name: string, content: Uint8Array): Buffer {
  const fields = [MAGIC, Buffer.of(VERSION), Buffer.from(key.id, "hex"), randomBytes(SALT_BYTES)];
  const header = Buffer.concat(fields, HEADER_BYTES);
  header.writeUInt32LE(checksum(header, 0, CHECKSUM_AT), CHECKSUM_AT);
  const cipher = createCipheriv(CIPHER, ...keyAndNonce(key, header));
  cipher.setAAD(associatedData(header, name));
  return Buffer.concat([header, cipher.update(content), cipher.final(), cipher.getAuthTag()]);
}

/**
 * Returns an object's content, or null unless it was encrypted with this key under this name and
 * has not changed since.
 */
export function decrypt(key: ArchiveKey, name: string, stored: Buffer): Buffer | null {
  if (stored.length < OVERHEAD_BYTES) return null;
  const decipher = createDecipheriv(CIPHER, ...keyAndNonce(key, stored));
  decipher.setAAD(associatedData(stored, name));
  decipher.setAuthTag(stored.subarray(-TAG_BYTES));
  const content = decipher.update(stored.subarray(HEADER_BYTES, -TAG_BYTES));
  try {
    decipher.final();
    return content;
  } catch {
    return null;
  }
}

function keyAndNonce(key: ArchiveKey, header: Buffer): [Buffer, Buffer] {
  const salt = header.subarray(SALT_AT, CHECKSUM_AT);
  const derived = key.derive("object", CIPHER_KEY_BYTES + NONCE_BYTES, salt);
  return [derived.subarray(0, CIPHER_KEY_BYTES), derived.subarray(CIPHER_KEY_BYTES)];
}

function associatedData(header: Buffer, name: string): Buffer {
  return Buffer.concat([header.subarray(0, HEADER_BYTES), Buffer.from(name)]);
}
