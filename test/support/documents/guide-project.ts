/** The bucket and the files that the reader of a production guide begins with. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { connect, type Server } from "node:net";
import { join } from "node:path";
import { pipeline } from "node:stream";
import { CreateBucketCommand, S3Client } from "@aws-sdk/client-s3";
import Sqlite from "better-sqlite3";
import {
  S3_KEY,
  S3_SECOND_KEY,
  S3_SECOND_SECRET,
  S3_SECRET,
  type S3Server,
} from "../programs/s3-server.ts";

const SHOP = `CREATE TABLE orders (id INTEGER PRIMARY KEY, day INTEGER, item TEXT);
  CREATE TABLE visits (id INTEGER PRIMARY KEY);
  WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000)
  INSERT INTO orders SELECT i, i % 50, 'item ' || i FROM n`;

/** Sends a listening socket to the parent process. */
const LISTEN = `const server = net.createServer();
  server.listen(9000, "0.0.0.0", () => process.send("", server, () => process.exit()))`;

/**
 * Creates the bucket `backups`, and offers it on port 9000 of a network namespace.
 *
 * @param enter the words that run a program in that namespace
 */
export async function offerBucket({ endpoint }: S3Server, enter: readonly string[]): Promise<void> {
  const credentials = { accessKeyId: S3_KEY, secretAccessKey: S3_SECRET };
  const client = new S3Client({ endpoint, credentials, region: "us-east-1", forcePathStyle: true });
  await client.send(new CreateBucketCommand({ Bucket: "backups" }));
  client.destroy();
  const [program = "", ...words] = enter;
  const child = spawn(program, [...words, process.execPath, "-e", LISTEN], {
    stdio: ["ignore", "inherit", "inherit", "ipc"],
  });
  const [, server] = await once(child, "message", { signal: AbortSignal.timeout(30_000) });
  (server as Server).on("connection", (socket) => {
    pipeline(socket, connect(Number(new URL(endpoint).port), "127.0.0.1"), socket, () => {});
  });
}

/** @param credentials the text of `s3.ini`, with … for each key */
export function writeProjectFiles(project: string, credentials: string): void {
  writeFileSync(join(project, "package.json"), '{ "private": true, "type": "module" }\n');
  const keys = (id: string, secret: string) => credentials.replace("…", id).replace("…", secret);
  writeFileSync(join(project, "s3.ini"), keys(S3_KEY, S3_SECRET));
  writeFileSync(join(project, "new.ini"), keys(S3_SECOND_KEY, S3_SECOND_SECRET));
  new Sqlite(join(project, "app.db")).exec(SHOP).close();
}
