/** A file in a round of a content check, as both the node and its file worker know it. */

import { MAIN } from "../../../model/databases.ts";
import type { CheckedFile, DatabaseContent } from "../../../ports/snapshot.ts";
import { fileSize } from "../../../std/files.ts";

/** A database's schema is reported as a table with this name. */
export const SCHEMA_NAME = "(schema)";
/** The catalog is reported as one table with this name. */
export const CATALOG_NAME = "(catalog)";

export interface RoundFile extends CheckedFile {
  readonly path: string;
  /** Whether the limits of a tenant apply to some of its writes. */
  readonly isTenant: boolean;
  readonly walBytesAtStart: number;
}

/** What a worker reports while it reads a file. */
export interface RoundProgress {
  readonly table: string;
  readonly rows: number;
  /** The id with which the next round begins. It decreases if the round is shortened. */
  readonly next: number | undefined;
}

export function walBytes({ path }: Pick<RoundFile, "path">): number {
  return fileSize(`${path}-wal`);
}

/** Returns the name under which users see a table. */
export function tableName({ name }: RoundFile, table: string): string {
  return name === MAIN ? table : `${name}/${table}`;
}

/** Describes a database that has no digest. @param why completes a sentence about the database */
export function unreadContent(file: RoundFile, why: string): DatabaseContent {
  const hash = `unreadable: database "${file.name}" ${why}`;
  const tables = [{ name: tableName(file, SCHEMA_NAME), rows: 0, hash }];
  return { id: file.id, digests: null, tables };
}
