/** Starts and stops one instance of the helpdesk. Any number of instances can share a cluster. */

import { once } from "node:events";
import { createServer } from "node:http";
import { getRequestListener } from "@hono/node-server";
import type { Database } from "balsa";
import { migrateCustomers } from "./customers.ts";
import { startJobs } from "./jobs.ts";
import { createRoutes } from "./routes.ts";

export interface Service {
  readonly url: string;
  /** Ends the event streams, and gives running requests and jobs ten seconds to finish. */
  stop(): Promise<void>;
}

export async function startService(
  db: Database,
  { host = "127.0.0.1", port = 0, escalationCron = "0 * * * *" } = {},
): Promise<Service> {
  await migrateCustomers(db);
  const jobs = startJobs(db, escalationCron);
  const stopping = new AbortController();
  const server = createServer(getRequestListener(createRoutes(db, jobs, stopping.signal).fetch));
  await once(server.listen(port, host), "listening");
  const address = server.address();

  return {
    url: `http://${host}:${typeof address === "object" ? address?.port : port}`,
    async stop() {
      stopping.abort();
      const idle = setInterval(() => server.closeIdleConnections(), 50);
      const overdue = setTimeout(() => server.closeAllConnections(), 10_000);
      await Promise.all([once(server.close(), "close"), jobs.stop()]);
      clearInterval(idle);
      clearTimeout(overdue);
    },
  };
}
