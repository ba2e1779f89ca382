/** Notices that a node starts with another archive than last time, and marks the former one. */

import type { KnownArchives } from "../archive/archiver/known-archives.ts";
import { MOVED, markDeparture } from "../archive/departure.ts";
import type { ArchiveCredentials } from "../archive/s3-store.ts";
import type { Logger } from "../ports/environment.ts";
import type { Log } from "../ports/log.ts";
import { messageOf } from "../std/error-message.ts";

export interface ArchiveLocationParts {
  readonly known: KnownArchives;
  readonly log: Pick<Log, "identity" | "lastIndex">;
  readonly logger: Logger;
  readonly url: string | null;
  readonly credentials: ArchiveCredentials | undefined;
}

/** Call this before the node starts. There is one attempt, as the former location may be gone. */
export async function noteArchiveLocation(parts: ArchiveLocationParts): Promise<void> {
  const { known, log, logger, url: to, credentials } = parts;
  const { location: from, engine } = known.read();
  if ((from ?? null) === to) return;
  const { clusterId: cluster, nodeId: node } = log.identity;
  if (from !== undefined && cluster !== null) {
    const [archivedAs, index] = [engine?.cluster ?? cluster, log.lastIndex() + 1];
    await markDeparture({ cluster, archivedAs, node, index, from, to }, credentials).catch(
      (error) =>
        logger.warn(
          { error: messageOf(error) },
          `cannot mark the former archive: put an object "${MOVED}" with the new URL there, so that --latest refuses it`,
        ),
    );
  }
  known.update({ location: to });
}
