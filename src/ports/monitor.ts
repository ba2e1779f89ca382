/** What a node reports to operators, beyond its status. */

import type { Failure } from "../model/errors.ts";
import type { SlowStatement } from "../wire/generated/messages.ts";

export interface Monitor {
  /** In the text format of Prometheus. */
  metrics(): Promise<string>;
  /** At most 100, the slowest first. */
  slowStatements(): readonly SlowStatement[];
  /** Called for each failure that the node sends to a client. */
  sent(failure: Failure): void;
}
