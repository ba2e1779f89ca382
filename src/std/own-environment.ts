/** Keeps the Node.js options of an app or test runner away from Balsa's threads and child processes. */

import type { WorkerOptions } from "node:worker_threads";

const OF_PARENT = [
  // With --inspect-brk a child would never start, and with --import it would run the app's code.
  "NODE_OPTIONS",
  "NODE_CHANNEL_FD",
  "NODE_TEST_CONTEXT",
  // Set by --watch: a thread then posts a message for each import.
  "WATCH_REPORT_DEPENDENCIES",
];

/** The variables of this process, without those that are meant for it alone. */
export function ownEnvironment(): NodeJS.ProcessEnv {
  const env = { ...process.env };
  for (const name of OF_PARENT) delete env[name];
  return env;
}

/** Options for a thread that runs `entry`. A TypeScript source needs the parent's loader, so it inherits everything. */
export function threadOptions(entry: URL): Pick<WorkerOptions, "env" | "execArgv"> {
  return entry.pathname.endsWith(".ts") ? {} : { env: ownEnvironment(), execArgv: [] };
}
