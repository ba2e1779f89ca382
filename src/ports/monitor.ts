/** The information that a node reports to operators in addition to its status. */

import type { Failure } from "../model/errors.ts";
import type { NodeUsage, StatementsResponse } from "../wire/generated/messages.ts";

export interface Monitor {
  /** Returns the metrics in the Prometheus text format. */
  metrics(): Promise<string>;
  /** Null if the statement statistics are off. By default, `list` adds up all databases. */
  readonly statements: { list(database?: string): StatementsResponse; reset(): void } | null;
  /** Returns the request counters and the disk space, without waiting for the disk. */
  usage(withDatabases?: boolean): NodeUsage;
  /** Called for each failure that the node sends to a client. */
  sent(failure: Failure): void;
}
