/** The cursor of a change feed's consumer, which clients treat as an opaque string. */

import { BalsaError } from "../../model/errors.ts";

export interface FeedCursor {
  position: number;
  mark: number;
  /**
   * The tables whose rows the consumer has yet to receive, or null if it began without the rows.
   */
  pending: string[] | null;
  /** The packed key up to which it has the rows of the first of them. */
  after: Buffer | null;
}

const CURSOR = /^(\d{1,15})-(\d{1,10})(-r([\w-]*)(?:\.([\w-]+))?)?$/;

export function encodeCursor(cursor: FeedCursor): string {
  return `${cursor.position}-${cursor.mark}${suffixOf(cursor)}`;
}

export function suffixOf({ pending, after }: FeedCursor): string {
  if (pending === null) return "";
  const tables = Buffer.from(pending.map((name) => `${name}\0`).join("")).toString("base64url");
  return `-r${tables}${after === null ? "" : `.${after.toString("base64url")}`}`;
}

/** @throws BalsaError INVALID_ARGUMENT */
export function decodeCursor(text: string): FeedCursor {
  const [, position, mark, rows, tables = "", after] = CURSOR.exec(text) ?? [];
  if (position === undefined)
    throw new BalsaError("INVALID_ARGUMENT", "this is not a cursor from a change feed");
  const pending = Buffer.from(tables, "base64url").toString().split("\0").slice(0, -1);
  return {
    position: Number(position),
    mark: Number(mark),
    pending: rows === undefined ? null : pending,
    after: after === undefined ? null : Buffer.from(after, "base64url"),
  };
}
