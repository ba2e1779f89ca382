/**
 * Makes the leader write regularly if the archive or its log has an age limit, so that data expires
 * in an idle cluster too.
 *
 * The archive measures ages in log time, which only writes advance, and the log retains the newest
 * archived object's entries.
 */

import { CATALOG } from "../../model/databases.ts";
import { ANONYMOUS } from "../../model/users.ts";
import type { Environment } from "../../ports/environment.ts";
import type { ExecuteCall } from "../../ports/node-service.ts";
import type { NodeConfig } from "../config.ts";

export interface PeriodicWriteParts {
  readonly config: Pick<NodeConfig, "log" | "archive">;
  readonly environment: Pick<Environment, "wallMs">;
  /** Does nothing unless this node accepts writes. */
  write(call: ExecuteCall): void;
}

/** How often to write within the shorter limit, and within a day. */
const WRITES_PER_LIMIT = 8;
const DAY_MS = 86_400_000;

/** Opening a session is the smallest write. The session is never used, and expires. */
const CALL = {
  action: { kind: "openSession" },
  session: 0,
  sequence: 0,
  acknowledgedThrough: 0,
  timeoutMs: 0,
  user: ANONYMOUS,
  writeOptions: { database: CATALOG },
} as const;

export class PeriodicWrite {
  readonly #parts: PeriodicWriteParts;
  /** The wall-clock interval of the last sweep, which all nodes count alike. */
  #period: number | null = null;

  constructor(parts: PeriodicWriteParts) {
    this.#parts = parts;
  }

  /** Must be called periodically. A write that fails is not retried before the next interval. */
  sweep(): void {
    const { config, environment, write } = this.#parts;
    const { log, archive } = config;
    if (archive.url === null || (log.keepMs === 0 && archive.keepMs === 0)) return;
    const intervalMs = Math.min(log.keepMs || DAY_MS, DAY_MS) / WRITES_PER_LIMIT;
    const period = Math.floor(environment.wallMs() / intervalMs);
    const isDue = period !== (this.#period ?? period);
    this.#period = period;
    if (isDue) write(CALL);
  }
}
