/** The program of `make production`; see "The production guide" in test/README.md. */

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { shellWord } from "../../src/std/shell-command.ts";
import { followGuide } from "./guide.ts";
import { HOSTS, type Machines, PROJECT, SHARED_ARCHIVE } from "./machines.ts";
import { S3_ENDPOINT, withSite } from "./site.ts";

function leaveRunning({ dir }: Machines): Promise<never> {
  const machine = join(dir, "machine");
  const main = join(import.meta.dirname, "control-main.ts");
  const words = [process.execPath, "--import", import.meta.resolve("tsx"), main, dir];
  const script = `#!/bin/sh\nexec ${words.map(shellWord).join(" ")} "$@"\n`;
  writeFileSync(machine, script, { mode: 0o755 });
  console.log(`These machines are running: ${HOSTS.join(", ")}.
The laptop's project ${PROJECT} has the package, app.db and s3.ini.
For the bucket "backups", add &endpoint=${S3_ENDPOINT} to the archive's URL.
All machines also share ${SHARED_ARCHIVE}.

  ${machine} run laptop 'COMMAND'   run a command as root, or a shell without one
  ${machine} off db-1               cut the power
  ${machine} on db-1                boot
  ${machine} reset db-1             erase the disk, and boot

To remove everything, press Ctrl-C or run: kill ${process.pid}`);
  return new Promise(() => {});
}

const { manual } = parseArgs({ options: { manual: { type: "boolean" } } }).values;
let status = manual ? 0 : 1;
await withSite(async (machines) => {
  if (manual) await leaveRunning(machines);
  else if (await followGuide(machines)) status = 0;
});
// An interrupted step may still be waiting.
process.exit(status);
