/** Options for `db.blob` and their validation. */

import { checkNames } from "../../model/option-names.ts";
import {
  CALL_NAMES,
  type CallOptions,
  integerIn,
  mergeCallOptions,
  type ResolvedCallOptions,
} from "../options/options.ts";

export interface BlobWriteOptions extends CallOptions {
  /** Media type such as `image/png`, up to 255 bytes. Default: none. */
  readonly type?: string | undefined;
}

export interface BlobReadOptions extends CallOptions {
  /** Maximum size of the blob, in bytes. Defaults to `limits.resultBytes` (64 MiB). */
  readonly maxBytes?: number | undefined;
}

export interface BlobStreamOptions extends CallOptions {
  /** Offset of the first byte to read. Default 0. */
  readonly start?: number | undefined;
  /** Offset of the last byte to read, inclusive. Defaults to the end of the blob. */
  readonly end?: number | undefined;
}

export interface BlobListOptions extends CallOptions {
  /** Lists only the blobs whose names start with this prefix. */
  readonly prefix?: string | undefined;
}

type BlobOptions = BlobWriteOptions & BlobReadOptions & BlobStreamOptions & BlobListOptions;

/** @throws BalsaError INVALID_ARGUMENT if an option is invalid */
export function resolveBlobOptions(
  where: string,
  base: ResolvedCallOptions,
  options: BlobOptions,
  own: readonly (keyof BlobOptions)[],
): Omit<BlobOptions, keyof CallOptions> & { readonly call: ResolvedCallOptions } {
  checkNames(where, options, [...own, ...CALL_NAMES]);
  const { type, maxBytes, start, end, prefix, ...call } = options;
  for (const [name, value] of Object.entries({ maxBytes, start, end })) {
    if (value !== undefined) integerIn(name, value, 0, Number.MAX_SAFE_INTEGER);
  }
  const given = { type, maxBytes, start, end, prefix };
  const chosen = Object.fromEntries(
    Object.entries(given).filter(([, value]) => value !== undefined),
  );
  return { ...chosen, call: { ...mergeCallOptions(base, call), integers: "auto", raw: false } };
}
