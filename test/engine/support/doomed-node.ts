/**
 * A node for tests to kill. Its writer and reader run endless queries, and it prints their process
 * ids.
 */

import { EngineSupervisor } from "../../../src/engine/supervisor/engine-supervisor.ts";
import { job, SILENT, TOY } from "./toy-processes.ts";

const ENDLESS =
  "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) SELECT x FROM c WHERE x < 0";

const dir = process.argv[2] ?? "";
const engine = new EngineSupervisor({ dir, logger: SILENT, command: TOY });
const writer = engine.openWriter({
  ready() {
    const sink = { chunk: begin, failed: () => undefined };
    engine.readers.query(Buffer.from("SELECT 1"), { deadlineMs: 10_000, window: 1 }, sink);
  },
  // This is called for the job that precedes the endless query.
  executed: printProcessIds,
  applied() {},
  committed() {},
  checkpointed() {},
  changed() {},
  settings() {},
  spaceUsed: () => {},
  memoryUsed() {},
  exited() {},
});

function begin(): void {
  const sink = { chunk() {}, failed() {} };
  engine.readers.query(Buffer.from(ENDLESS), { deadlineMs: 3_600_000, window: 1 }, sink);
  writer.execute(job(1, "CREATE TABLE t (x)"));
  writer.execute(job(2, `INSERT INTO t ${ENDLESS}`));
}

function printProcessIds(): void {
  const { reservePid, readers } = engine;
  if (reservePid === 0 || readers.pids.includes(reservePid)) setTimeout(printProcessIds, 5);
  else console.log(JSON.stringify([writer.pid, reservePid, ...readers.pids]));
}
