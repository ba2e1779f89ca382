/**
 * Encodes and decodes balsa.v1.Failure. An unknown code is decoded as INTERNAL, with the original
 * code in the facts.
 */

import { type Failure, isBalsaCode } from "../model/errors.ts";
import { FailureCodec } from "./generated/codecs.ts";

/** Cached encodings of frequently sent failures. */
const kept = new WeakMap<Failure, Buffer>();

/** Caches the encoding of a failure that is sent many times. */
export function keepEncoded(failure: Failure): void {
  if (!kept.has(failure)) kept.set(failure, encodeFailure(failure));
}

export function encodeFailure(failure: Failure): Buffer {
  const encoded = kept.get(failure);
  if (encoded !== undefined) return encoded;
  const outcome = failure.outcome === "not-applied" ? "notApplied" : failure.outcome;
  return FailureCodec.encode({ ...failure, outcome });
}

/** @throws BalsaError PROTOCOL */
export function decodeFailure(bytes: Uint8Array): Failure {
  const decoded = FailureCodec.decode(bytes);
  const { code, facts } = decoded;
  const outcome = decoded.outcome === "notApplied" ? "not-applied" : decoded.outcome;
  if (isKnownCode(code)) return { ...decoded, code, outcome };
  return { ...decoded, code: "INTERNAL", outcome, facts: { ...facts, code } };
}

function isKnownCode(code: string): code is Failure["code"] {
  return isBalsaCode(code) || code.startsWith("SQLITE_");
}
