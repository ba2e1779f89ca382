/** Creates and hashes API tokens. Tokens are random, so an unsalted SHA-256 is safe to store. */

import { createHash, randomBytes } from "node:crypto";

const TOKEN = /^balsa_[A-Za-z0-9_-]{43}$/;

/** Creates a token with 256 random bits. */
export function createToken(): string {
  return `balsa_${randomBytes(32).toString("base64url")}`;
}

export function isToken(text: unknown): text is string {
  return typeof text === "string" && TOKEN.test(text);
}

/** Returns the hex-encoded hash that the cluster stores instead of the token. */
export function hashToken(token: string): string {
  return createHash("sha256").update(token).digest("hex");
}
