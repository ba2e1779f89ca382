/**
 * Finds the nodes that have missed the file of a copied database. Such a node has the whole log and
 * votes, but does not have all data yet (docs/decisions/databases.md#copies).
 */

import { BalsaError } from "../../model/errors.ts";
import { NOT_RECEIVED } from "../../model/quarantine.ts";
import type { EndpointStatus } from "./status.ts";

/** Returns the message of each database that a node is still fetching. */
export function missingImages({ status }: EndpointStatus): string[] {
  return (status?.problems ?? []).flatMap(({ code, message }) =>
    code === "DATABASE_REPAIRING" && message.includes(NOT_RECEIVED) ? [message] : [],
  );
}

/** @throws BalsaError REFUSED if a node that is to be removed may be the source of a fetch */
export function requireImagesElsewhere(
  nodes: readonly EndpointStatus[],
  removed: readonly number[],
): void {
  const isRemoved = ({ status }: EndpointStatus) => removed.includes(status?.id ?? 0);
  const [missing] = nodes.filter((node) => !isRemoved(node)).flatMap(missingImages);
  if (missing === undefined || !nodes.some(isRemoved)) return;
  const advice =
    "Wait until it has fetched the database, which the removed node may be the last to have";
  throw new BalsaError("REFUSED", `${missing}. ${advice}`);
}
