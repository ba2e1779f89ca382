/**
 * A preload that delays the COMMIT of the first transaction that writes COMMIT_MARKER, until the
 * test has killed the leader. It also reports whether the transaction was replayed, which proves
 * that the leader died while it was open.
 */

import { subscribe } from "node:diagnostics_channel";
import { once } from "node:events";
import { readFileSync } from "node:fs";

// The class is not public, so it is imported from the same chunk of the bundle as in
// balsa/register.
const register = new URL(import.meta.resolve("balsa/register"));
const [, chunk] = /\bSqlConnection\b[^}]*} from "(.+)"/.exec(readFileSync(register, "utf8"));
const { prototype } = (await import(new URL(chunk, register))).SqlConnection;

const { query } = prototype;
let marked;

prototype.query = async function (sql, args) {
  const isInsert = this.isOpen && /^insert/i.test(sql);
  if (
    isInsert &&
    Object.values(args ?? [])
      .join()
      .includes(process.env.COMMIT_MARKER)
  )
    marked ??= this;
  if (this !== marked || !/^commit/i.test(sql)) return query.call(this, sql, args);
  prototype.query = query;
  let isReplayed = false;
  subscribe("balsa:retry", ({ kind }) => {
    isReplayed ||= kind === "replay";
  });
  process.send("committing");
  await once(process, "message");
  const result = await this.query(sql, args);
  if (isReplayed) process.send("replayed");
  return result;
};
