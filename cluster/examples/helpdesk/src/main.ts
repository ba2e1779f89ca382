/** Runs the helpdesk until the process is asked to stop: `npm start`. */

import { once } from "node:events";
import { connect } from "balsa";
import { startService } from "./service.ts";

const {
  BALSA_URL = "balsa://127.0.0.1:4001,127.0.0.1:4002,127.0.0.1:4003",
  HOST = "127.0.0.1",
  PORT = "3000",
} = process.env;

const db = connect(BALSA_URL);
const service = await startService(db, { host: HOST, port: Number(PORT) });
console.log(`listening on ${service.url}`);

await Promise.race([once(process, "SIGINT"), once(process, "SIGTERM")]);
await service.stop();
await db.close();
