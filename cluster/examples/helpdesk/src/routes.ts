/**
 * The HTTP API. Every request is safe to repeat, which is what a caller should do after status 503.
 */

import { readFileSync } from "node:fs";
import { type Database, findDatabaseError } from "balsa";
import { watch } from "balsa/drizzle";
import { type Context, Hono } from "hono";
import { bodyLimit } from "hono/body-limit";
import { HTTPException } from "hono/http-exception";
import { streamSSE } from "hono/streaming";
import { validator } from "hono/validator";
import * as v from "valibot";
import { type Orm, ormOf, PREFIX, signUp } from "./customers.ts";
import type { HelpdeskJobs } from "./jobs.ts";
import type * as procedures from "./procedures.ts";
import { closeTicket, findTickets, openTicket } from "./tickets.ts";

const PAGE = readFileSync(new URL("../page.html", import.meta.url), "utf8");
const CUSTOMER = v.pipe(v.string(), v.regex(/^[a-z0-9-]{1,40}$/));
const NEW_TICKET = v.object({ subject: v.pipe(v.string(), v.nonEmpty(), v.maxLength(200)) });

/** @param stopping ends the event streams, which would otherwise keep the server open */
export function createRoutes(db: Database, jobs: HelpdeskJobs, stopping: AbortSignal) {
  const app = new Hono<{ Variables: { database: string; orm: Orm } }>().basePath(
    "/customers/:customer",
  );
  app.onError(errorResponse);
  app.use(bodyLimit({ maxSize: 16 * 1024 }), async (c, next) => {
    // Authenticate the caller here, and check that it may act for this customer.
    const database = PREFIX + v.parse(CUSTOMER, c.req.param("customer"));
    c.set("database", database);
    c.set("orm", ormOf(db, database));
    await next();
  });

  app.get("/", (c) => c.html(PAGE));

  app.put("/", async (c) => {
    await signUp(db, c.var.database);
    return c.body(null, 204);
  });

  app.delete("/", async (c) => {
    await db.databases.drop(c.var.database);
    return c.body(null, 204);
  });

  app.get("/tickets", async (c) => c.json(await findTickets(c.var.orm, c.req.query("search"))));

  const newTicket = validator("json", (body) => v.parse(NEW_TICKET, body));
  app.put("/tickets/:reference", newTicket, async (c) => {
    await openTicket(c.var.orm, jobs, c.req.param("reference"), c.req.valid("json").subject);
    return c.body(null, 204);
  });

  app.post("/tickets/:reference/close", async (c) => {
    const exists = await closeTicket(c.var.orm, c.req.param("reference"));
    return exists ? c.body(null, 204) : c.json({ error: "no such ticket" }, 404);
  });

  app.post("/agents/:agent/claim", async (c) => {
    const { claimTicket } = db.database(c.var.database).procedures<typeof procedures>();
    return c.json(await claimTicket(c.req.param("agent")));
  });

  app.get("/events", async (c) => {
    // An unknown customer gets status 404, which stops the browser from reconnecting.
    await db.database(c.var.database).ready();
    // The request's signal aborts when the browser leaves.
    const signal = AbortSignal.any([c.req.raw.signal, stopping]);
    return streamSSE(c, async (stream) => {
      try {
        for await (const { rows } of watch(findTickets(c.var.orm), { signal })) {
          await stream.writeSSE({ data: JSON.stringify(rows) });
        }
      } catch (error) {
        if (!signal.aborted && findDatabaseError(error)?.code !== "NO_SUCH_DATABASE") throw error;
      }
    });
  });

  return app;
}

function errorResponse(error: Error, c: Context): Response {
  if (error instanceof HTTPException) return error.getResponse();
  if (error instanceof v.ValiError) return c.json({ error: error.message }, 400);
  switch (findDatabaseError(error)?.code) {
    case "NO_SUCH_DATABASE":
      return c.json({ error: "no such customer" }, 404);
    case "DEADLINE_EXCEEDED":
    case "OVERLOADED":
    case "TRANSACTION_ABORTED":
    case "TRANSACTION_TIMEOUT":
      return c.json({ error: "temporarily unavailable; repeat the request" }, 503);
    default:
      console.error(error);
      return c.json({ error: "internal error" }, 500);
  }
}
