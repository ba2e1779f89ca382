/** A process must be able to exit even if its log cannot be written. */

import { spawnSync } from "node:child_process";
import { expect, test } from "vitest";
import { bundled } from "../../support/clusters/bundle.ts";

const WRITER = bundled("src/server/logging/log-writer.ts");
const SCRIPT = `
  import { openSync } from "node:fs";
  import { LogWriter } from "${WRITER}";
  const writer = new LogWriter(openSync("/dev/full", "w"));
  writer.write("lost");
  await writer.flush(30_000);
  process.exit(7);`;

test("a process can exit even if its log file is on a full disk", { tags: ["linux"] }, () => {
  const args = ["--input-type=module", "--eval", SCRIPT];
  expect(spawnSync(process.execPath, args, { timeout: 30_000 }).status).toBe(7);
});
