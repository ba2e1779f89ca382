/** Reads one page of a change feed, and decodes it into batches. */

import { type ChangeBatch, READ_FEED } from "../../model/changes.ts";
import { decodeBatches, type PageRow } from "../../wire/change-codec.ts";
import { encodeStatement } from "../../wire/statement-codec.ts";
import { FeedCall } from "../call/watch-call.ts";
import type { Client } from "../core/client.ts";
import { type ClusterLink, currentLink } from "../routing/cluster-link.ts";
import { throughOutage, type WatchOptions } from "../statement/watch.ts";

export interface FeedPage {
  /** Each is decoded when it is needed. */
  readonly batches: Iterable<ChangeBatch>;
  readonly cursor: string;
  /** Whether the page ends with the feed. */
  readonly isLast: boolean;
  /** The log index that the page reflects, and the cluster of that log. */
  readonly after: number;
  readonly link: ClusterLink;
}

/** The read is linearizable, because a node that is behind would not know the cursor. */
export function readPage(
  client: Client,
  cursor: string | null,
  options: WatchOptions,
): Promise<FeedPage> {
  const statement = encodeStatement({ sql: READ_FEED, args: [cursor] }, client.requestLimits);
  const own = { ...options, consistency: "linearizable", raw: true, integers: "auto" } as const;
  return throughOutage(options.signal, async () => {
    const call = client.readWith(FeedCall, statement, own);
    const rows = (await call.promise) as object[] as PageRow[];
    const [, last, isLast] = rows[0] as PageRow;
    return {
      batches: decodeBatches(rows, options.integers),
      cursor: last,
      isLast: isLast === 1,
      after: call.served?.index ?? 0,
      link: currentLink(call),
    };
  });
}
