/** The app of compose.yaml: a web server that counts its visits. */

import { createServer } from "node:http";
import { connect } from "balsa";

const db = connect(process.env.DATABASE_URL);
await db.exec("CREATE TABLE IF NOT EXISTS visits (id INTEGER PRIMARY KEY, path TEXT)");
const insert = db.prepare("INSERT INTO visits (path) VALUES (?)");

createServer(async (request, response) => {
  try {
    const { lastInsertRowid } = await insert.run(request.url);
    response.end(`visit ${lastInsertRowid}\n`);
  } catch (error) {
    response.writeHead(503).end(`${error.message}\n`);
  }
}).listen(3000);
