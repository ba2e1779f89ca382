/**
 * Rate of snapshot transfers over loopback:
 * `node --import tsx cluster/bench/snapshot.ts --mib 1024` (default 128), after a build.
 *
 * Transfers a whole database, then changes one page in a hundred and transfers it again. Prints
 * MB/s and the bytes sent.
 */

import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { withDatabaseFile } from "../../src/engine/shared/sqlite/database-file.ts";
import { openConnection } from "../../src/engine/shared/sqlite/page-checksums.ts";
import { catalogPath } from "../../src/engine/shared/tables/catalog.ts";
import { EngineSupervisor } from "../../src/engine/supervisor/engine-supervisor.ts";
import type { Writer } from "../../src/ports/engine.ts";
import type { Logger } from "../../src/ports/environment.ts";
import type { LocalStatus } from "../../src/ports/node-service.ts";
import { SnapshotTransfer } from "../../src/rpc/snapshot/snapshot-transfer.ts";
import { rounded } from "./measure.ts";

const ROWS_IN_MIB = 256;

/** The facts of the last finished transfer. */
let fetchFacts: { readonly [name: string]: unknown } = {};
const logger: Logger = {
  debug() {},
  info(facts, message) {
    if (message === "fetched a snapshot") fetchFacts = facts as typeof fetchFacts;
  },
  warn(facts, message) {
    console.error(message, facts);
  },
  error() {},
};

function opened(engine: EngineSupervisor): Promise<Writer> {
  return new Promise((resolve) => {
    const ignore = (): void => undefined;
    const quiet = { executed: ignore, applied: ignore, committed: ignore, exited: ignore };
    const writer = engine.openWriter({
      ...quiet,
      checkpointed: ignore,
      changed: ignore,
      settings: ignore,
      spaceUsed: () => {},
      memoryUsed: ignore,
      ready: () => setImmediate(() => resolve(writer)),
    });
  });
}

/** Creates a database with one row a page, so that each changed row is a changed page. */
function fill(path: string, mib: number): void {
  const database = openConnection(path);
  database.exec("CREATE TABLE page (id INTEGER PRIMARY KEY, bytes BLOB)");
  const insert = database.prepare("INSERT INTO page(bytes) VALUES (randomblob(4000))");
  for (let at = 0; at < mib; at += 1) {
    database.transaction(() => {
      for (let row = 0; row < ROWS_IN_MIB; row += 1) insert.run();
    })();
    if (at % 64 === 0) database.pragma("wal_checkpoint(TRUNCATE)");
  }
  database.close();
  advance(path);
}

function change(path: string): void {
  const database = openConnection(path);
  database.exec("UPDATE page SET bytes = randomblob(4000) WHERE abs(random() % 100) = 0");
  database.close();
  advance(path);
}

/** Makes the node appear to have applied one more entry. */
function advance(path: string): void {
  withDatabaseFile(catalogPath(path), {}, (catalog) =>
    catalog.exec("UPDATE balsa_meta SET applied_index = applied_index + 1, applied_term = 1"),
  );
}

async function fetched(transfer: SnapshotTransfer, atLeast: number): Promise<number> {
  const beganMs = performance.now();
  await new Promise<void>((resolve, reject) => {
    transfer.fetch(1, atLeast, {
      ready: () => resolve(),
      failed: (reason) => reject(new Error(reason)),
    });
  });
  return (performance.now() - beganMs) / 1_000;
}

function print(what: string, seconds: number): void {
  const bytes = Number(fetchFacts["of"]);
  const figure = {
    metric: "snapshot",
    what,
    bytes,
    sentBytes: fetchFacts["bytes"],
    sentPercent: rounded((100 * Number(fetchFacts["bytes"])) / bytes),
    seconds: rounded(seconds),
    mbPerSecond: rounded(bytes / 1e6 / seconds),
  };
  console.log(JSON.stringify(figure));
}

async function main(): Promise<void> {
  const { values } = parseArgs({ options: { mib: { type: "string", default: "128" } } });
  const home = mkdtempSync(join(tmpdir(), "balsa-snapshot-"));
  const dirs = [mkdtempSync(join(home, "from-")), mkdtempSync(join(home, "to-"))] as const;
  const engines = dirs.map((dir) => new EngineSupervisor({ dir, logger, copyKeepMs: 0 }));
  const [from, to] = engines as [EngineSupervisor, EngineSupervisor];
  const server = createServer();
  try {
    for (const engine of engines) {
      await engine.finishInstall({ index: 0, term: 0 }, () => false);
      (await opened(engine)).kill();
    }
    fill(join(dirs[0], "main.db"), Number(values.mib));
    const facts = {
      role: "follower",
      clusterId: "c",
      appliedIndex: 9,
      unavailableReason: undefined,
    };
    const status = (id: number) => () => ({ id, ...facts }) as LocalStatus;
    const source = new SnapshotTransfer({ id: 1, addressOf: () => null, logger });
    source.start(from.snapshots, status(1));
    server.on("connection", (socket) => {
      socket.once("data", (chunk: Buffer) => {
        socket.pause();
        if (chunk.length > 8) socket.unshift(chunk.subarray(8));
        source.accept(socket);
      });
    });
    await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
    const address = server.address();
    const port = typeof address === "object" && address !== null ? address.port : 0;
    const receiver = new SnapshotTransfer({ id: 2, addressOf: () => `127.0.0.1:${port}`, logger });
    receiver.start(to.snapshots, status(2));
    print("whole", await fetched(receiver, 1));
    await new Promise<void>((resolve) => to.install({ index: 1, term: 1 }, () => resolve()));
    change(join(dirs[0], "main.db"));
    print("1 % of the pages changed", await fetched(receiver, 2));
    for (const transfer of [source, receiver]) transfer.stop(() => {});
  } finally {
    server.close();
    for (const engine of engines) {
      await new Promise<void>((done) => engine.readers.close(() => engine.close(done)));
    }
    rmSync(home, { recursive: true, force: true });
  }
}

await main();
