/** Builds the column header for results that a test constructs by hand. */

import { encodeHeader } from "../../../src/wire/result-codec.ts";

/** Encodes columns without declared types. */
export function headerOf(names: readonly string[]): Uint8Array {
  return encodeHeader(names.map((name) => ({ name, type: null })));
}
