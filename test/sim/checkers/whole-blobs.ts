/**
 * Checks that blobs are visible either completely or not at all, and that each name holds the last
 * content written to it. Each name has a single writer.
 */

import { createHash } from "node:crypto";
import { demand } from "./violation.ts";

/** One row per chunk, ordered by name and part. */
export interface BlobRow {
  readonly name: string;
  readonly size: number;
  readonly sha256: string;
  /** This is null if the blob has no chunks. */
  readonly data: Uint8Array | null;
}

/** Reads all blobs with all their bytes. */
export const LOOK_AT_BLOBS = `SELECT b.name, b.size, b.sha256, k.data FROM db_blob AS b
LEFT JOIN db_blob_chunk AS k ON k.content = b.content ORDER BY b.name, k.part`;

/** Selects blob contents whose state is inconsistent. There must be none. */
export const LOST_CONTENTS = `SELECT c.id FROM db_blob_content AS c LEFT JOIN db_blob AS b ON b.content = c.id
WHERE (c.state = 'stored') <> (b.id IS NOT NULL)`;

export function digestOf(bytes: Uint8Array): string {
  return createHash("sha256").update(bytes).digest("hex");
}

/** A blob's digest, or null if there is no blob with that name. */
type Version = string | null;

export class WholeBlobs {
  /** The contents that each name could currently have. */
  readonly #possible = new Map<string, ReadonlySet<Version>>();
  readonly #before = new Map<string, ReadonlySet<Version>>();

  /** Records that the content may be visible from now on. */
  attempted(name: string, version: Version): void {
    const before = this.#of(name);
    this.#before.set(name, before);
    this.#possible.set(name, new Set([...before, version]));
  }

  acknowledged(name: string, version: Version): void {
    this.#possible.set(name, new Set([version]));
  }

  /** Records that the last attempt was not applied and never will be. */
  refused(name: string): void {
    this.#possible.set(name, this.#before.get(name) ?? this.#of(name));
  }

  /** Checks a stale read, in which all blobs must be complete. */
  checkWhole(node: number, rows: readonly BlobRow[]): ReadonlyMap<string, string> {
    const pieces = new Map<string, { row: BlobRow; data: Uint8Array[] }>();
    for (const row of rows) {
      const found = pieces.get(row.name) ?? { row, data: [] };
      if (row.data !== null) found.data.push(row.data);
      pieces.set(row.name, found);
    }
    const versions = new Map<string, string>();
    for (const [name, { row, data }] of pieces) {
      const bytes = Buffer.concat(data);
      const isWhole = bytes.length === row.size && digestOf(bytes) === row.sha256;
      demand(isWhole, "a blob is whole", () => {
        return `${name} has ${bytes.length} of ${row.size} bytes on node ${node}`;
      });
      versions.set(name, row.sha256);
    }
    return versions;
  }

  /** Checks a linearizable read, which must also reflect all acknowledged writes. */
  check(node: number, rows: readonly BlobRow[]): void {
    const versions = this.checkWhole(node, rows);
    for (const [name, possible] of this.#possible) {
      const version = versions.get(name) ?? null;
      demand(possible.has(version), "a blob is what was written last", () => {
        return `${name} is ${version ?? "not there"} on node ${node}, and not ${[...possible].join(" or ")}`;
      });
    }
    for (const name of versions.keys()) {
      demand(this.#possible.has(name), "no blob is invented", () => `${name} on node ${node}`);
    }
  }

  #of(name: string): ReadonlySet<Version> {
    return this.#possible.get(name) ?? new Set([null]);
  }
}
