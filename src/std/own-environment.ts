/**
 * Prevents Balsa's threads and child processes from inheriting the Node.js options of an
 * application or test runner.
 */

import type { WorkerOptions } from "node:worker_threads";

const NOT_INHERITED = [
  // With --inspect-brk a child would never start, and with --import it would run the app's code.
  "NODE_OPTIONS",
  "NODE_CHANNEL_FD",
  "NODE_TEST_CONTEXT",
  // Set by --watch, which makes a thread post a message for every import.
  "WATCH_REPORT_DEPENDENCIES",
];

/** Marks Balsa's own threads and children, to which `balsa/register` must not add itself. */
export const OWN_PROCESS = "__BALSA_OWN_PROCESS";

/** Returns this process's environment without the variables that children must not inherit. */
export function ownEnvironment(): NodeJS.ProcessEnv {
  const env: NodeJS.ProcessEnv = { ...process.env, [OWN_PROCESS]: "1" };
  for (const name of NOT_INHERITED) delete env[name];
  return env;
}

/**
 * Returns the worker options for `entry`. A TypeScript entry point needs the parent's loader, so it
 * inherits everything.
 */
export function threadOptions(entry: URL): Pick<WorkerOptions, "env" | "execArgv"> {
  return entry.pathname.endsWith(".ts") ? {} : { env: ownEnvironment(), execArgv: [] };
}
