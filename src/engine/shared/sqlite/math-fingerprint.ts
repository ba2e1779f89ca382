/**
 * Identifies the results of SQLite's math functions on this machine. They come from the C library,
 * which rounds them differently depending on its version and on the processor. With glibc, about
 * one result in 1,500 differs if the processor lacks FMA.
 */

import Database from "better-sqlite3";
import { checksum } from "../../../std/crc.ts";
import { processorAndLibrary } from "../../../std/processor.ts";
import { bindingFailure, checkBindingVersion } from "./native-binding.ts";

/** Each result is between 1/8 and 256 for `x` between 1/4 and 3/4. */
const CALLS =
  `acos(x) acosh(1+x) asin(x) asinh(x) atan(x) atan2(x,0.7) atanh(x) cos(x) cosh(x) exp(7*x) ln(9*x) log10(9*x)
  log2(9*x) pow(9*x,1.7) sin(x) sinh(x) tan(x) tanh(x)`.split(/\s+/);
const SAMPLES = 4_000;

let host: string | null = null;

/**
 * Returns everything that determines floating-point results, such as `x64 glibc (math 3f0a91c2)`.
 * @throws BalsaError UNAVAILABLE if better-sqlite3 has no binary
 */
export function ownHost(): string {
  host ??= `${processorAndLibrary()} (math ${mathFingerprint()})`;
  return host;
}

/** Returns eight hexadecimal digits. It takes about 10 ms. */
function mathFingerprint(): string {
  // Scaling makes the last bit of a result part of an integer.
  const sums = CALLS.map((call) => `sum(${call} * ${2n ** 55n} % 65521)`);
  const database = openScratch();
  const row = database
    .prepare(
      `WITH RECURSIVE n(i, x) AS
         (VALUES (1, 0.25) UNION ALL SELECT i + 1, 0.25 + i / ${2 * SAMPLES + 1}.0 FROM n WHERE i < ${SAMPLES})
       SELECT ${sums.join()} FROM n`,
    )
    .raw()
    .get();
  database.close();
  const bytes = Buffer.from(JSON.stringify(row));
  return checksum(bytes, 0, bytes.length).toString(16).padStart(8, "0");
}

/** This is the first use of SQLite when a node starts. */
function openScratch(): Database.Database {
  checkBindingVersion();
  try {
    return new Database(":memory:");
  } catch (error) {
    throw bindingFailure(error) ?? error;
  }
}
