/** Single statements over HTTP: from a plain client, and from the one that users of libSQL have. */

import { createClient } from "@libsql/client/http";
import { Pool } from "undici";
import { type Bed, INSERT, SELECT, TEXT } from "./bed.ts";
import { closedLoop, windows } from "./measure.ts";

const ROWS = 10_000;

interface Statement {
  readonly sql: string;
  readonly args: (number | string)[];
}

type Send = (statement: Statement) => Promise<unknown>;

/** Inserts and reads by key, sent to the leader. Each caller has a connection. */
export async function http(bed: Bed): Promise<void> {
  await bed.fill(ROWS);
  const url = `http://${(await bed.cluster.leader()).endpoint}`;
  const concurrency = Math.max(...bed.settings.callers, 64);
  const libsql = createClient({ url, concurrency });
  const pool = new Pool(url, { connections: concurrency });
  const senders: { readonly [client: string]: Send } = {
    undici: (statement) => post(pool, statement),
    "@libsql/client": (statement) => libsql.execute(statement),
  };
  const statements: { readonly [metric: string]: () => Statement } = {
    httpWrite: () => ({ sql: INSERT, args: [bed.key(), TEXT] }),
    httpRead: () => ({ sql: SELECT, args: [1 + Math.floor(Math.random() * ROWS)] }),
  };
  const meter = await bed.meter();
  for (const [client, send] of Object.entries(senders)) {
    for (const [metric, statement] of Object.entries(statements)) {
      const call = () => send(statement());
      await closedLoop(concurrency, bed.settings.warmup, call);
      for (const callers of bed.settings.callers) {
        const figure = await windows(bed.settings, callers, call, meter);
        bed.print({ metric, client, clients: callers, ...figure });
      }
    }
  }
  libsql.close();
  await pool.destroy();
}

async function post(pool: Pool, { sql, args }: Statement): Promise<void> {
  const values = args.map((value) => {
    return typeof value === "number"
      ? { type: "integer", value: `${value}` }
      : { type: "text", value };
  });
  const execute = { type: "execute", stmt: { sql, args: values, want_rows: true } };
  const { body } = await pool.request({
    path: "/v2/pipeline",
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ baton: null, requests: [execute, { type: "close" }] }),
  });
  const text = await body.text();
  if (JSON.parse(text).results?.[0]?.type !== "ok") throw new Error(text);
}
