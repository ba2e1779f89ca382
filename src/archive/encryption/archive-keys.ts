/** Reads the key file of an encrypted archive: one 256-bit key per line, in hexadecimal. */

import { hkdfSync } from "node:crypto";
import { readFileSync } from "node:fs";
import { BalsaError } from "../../model/errors.ts";

export const KEY_ID_BYTES = 8;

const KEY = /^[0-9a-f]{64}$/i;
const CREATE = "create one with: openssl rand -hex 32 > FILE";

/**
 * Thrown when a key is missing or wrong. The archive may be intact, so no caller skips, replaces or
 * removes an object because of this error.
 */
export class ArchiveKeyError extends BalsaError {
  constructor(message: string, facts: { readonly database?: string } = {}) {
    super("INVALID_ARGUMENT", message, { facts: { ...facts, option: "archiveKey" } });
  }
}

export class ArchiveKey {
  /** Identifies the key in objects and messages, without revealing it. */
  readonly id: string;
  readonly #secret: Buffer;

  constructor(secret: Buffer) {
    this.#secret = secret;
    this.id = this.derive("key id", KEY_ID_BYTES).toString("hex");
  }

  /** Derives independent key material for each purpose and salt, with HKDF-SHA-256. */
  derive(purpose: string, bytes: number, salt: Uint8Array = Buffer.alloc(0)): Buffer {
    return Buffer.from(hkdfSync("sha256", this.#secret, salt, `balsa archive ${purpose}`, bytes));
  }
}

/**
 * Reads a key file, which has at least one key.
 * @throws ArchiveKeyError, which never quotes a key
 */
export function readKeys(path: string): ArchiveKey[] {
  return parseKeys(readText(path), path);
}

/** Like `readKeys`, for the content of the file at `path`. */
export function parseKeys(content: string, path: string): ArchiveKey[] {
  const keys: ArchiveKey[] = [];
  for (const [at, line] of content.split("\n").entries()) {
    const text = line.replace(/#.*/s, "").trim();
    if (text === "") continue;
    if (!KEY.test(text)) {
      const what = `line ${at + 1} of ${path} is not an archive key of 64 hexadecimal digits`;
      throw new ArchiveKeyError(`${what}; for a new archive, ${CREATE}`);
    }
    keys.push(new ArchiveKey(Buffer.from(text, "hex")));
  }
  if (keys.length > 0) return keys;
  throw new ArchiveKeyError(`${path} contains no archive key; for a new archive, ${CREATE}`);
}

function readText(path: string): string {
  try {
    return readFileSync(path, "utf8");
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    throw new ArchiveKeyError(
      /[0-9a-f]{32}/i.test(path)
        ? `cannot read the archive's key file (${code}): pass the path of a file, not the key itself`
        : `cannot read the archive's key file "${path}" (${code}): check its path and permissions`,
    );
  }
}
