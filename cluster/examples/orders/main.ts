/** Starts the order service: `npm start`. */

import { connect } from "balsa";
import { migrate } from "balsa/migrate";
import { createOrderServer } from "./server.ts";

const { BALSA_ENDPOINTS = "127.0.0.1:4001,127.0.0.1:4002,127.0.0.1:4003", PORT = "3000" } =
  process.env;

const db = connect({ endpoints: BALSA_ENDPOINTS.split(",") });
await migrate(db, "migrations");
createOrderServer(db).listen(Number(PORT), () => console.log(`http://localhost:${PORT}`));
