/**
 * Implements Activity and CancelActivity of balsa.v1.Cluster. Administrators can see and cancel
 * every request. Other users can cancel only their own requests, and see the rest with the user,
 * client and SQL redacted.
 */

import { BalsaError, failure } from "../../model/errors.ts";
import { ANONYMOUS, permissionDenied } from "../../model/users.ts";
import type { ActiveRequest } from "../../ports/activity.ts";
import type { NodeService } from "../../ports/node-service.ts";
import type {
  Activity,
  ActivityResponse,
  CancelActivityResponse,
} from "../../wire/generated/messages.ts";
import { textOf } from "../../wire/statement-text.ts";
import type { Access, Caller } from "../access/access.ts";

/**
 * Maximum number of requests per response. It is limited because their SQL is tokenized on the
 * node's main thread.
 */
const LISTED_MAX = 200;

type Node = Pick<NodeService, "activity" | "status">;

/**
 * Lists the oldest requests, with running and idle requests ahead of those that are only waiting.
 */
export function listActivity(node: Node, caller: Caller): ActivityResponse {
  const rank = ({ state }: ActiveRequest) => Number(state === "waiting" || state === "committing");
  const all = node.activity.list();
  all.sort((one, other) => rank(one) - rank(other) || other.ageMs - one.ageMs);
  const { id } = node.status();
  const requests = all.slice(0, LISTED_MAX).map((request) => shown(request, id, caller));
  return { requests, omitted: all.length - requests.length };
}

/** @throws BalsaError REFUSED, PERMISSION_DENIED */
export function cancelActivity(
  node: Node,
  id: string,
  caller: Caller,
  audit: Access["audit"],
): CancelActivityResponse {
  const request = node.activity.find(id);
  if (request === null) {
    const message = "no request has this id: it has ended, or the id is wrong; see balsa activity";
    throw new BalsaError("REFUSED", message);
  }
  const { user } = caller;
  if (!maySee(caller, request)) {
    audit.write("warn", { user, activity: id }, "refused a call that requires the admin role");
    const { message } = permissionDenied(user, "admin");
    throw new BalsaError("PERMISSION_DENIED", `${id} belongs to another user: ${message}`);
  }
  if (request.cancel === null || request.client === null) {
    const why =
      request.sql === null || request.client === null
        ? "only client statements and transactions can be cancelled"
        : "it is being committed";
    throw new BalsaError("REFUSED", `${id} cannot be cancelled: ${why}`);
  }
  const what = request.kind === "read" || request.kind === "write" ? request.kind : "transaction";
  const by = user === ANONYMOUS ? "" : ` by user ${user}`;
  const effect = request.kind.startsWith("read") ? "" : "; none of its changes were applied";
  const message = `the ${what} was cancelled${by} with balsa cancel${effect}`;
  request.cancel(failure("CANCELLED", message, "not-applied", { activity: id }));
  const { client } = request;
  audit.cancelled({ user, activity: id, owner: request.user, client });
  return { kind: request.kind, client };
}

function maySee({ user, role }: Caller, request: ActiveRequest): boolean {
  return role === "admin" || user === request.user;
}

function shown(request: ActiveRequest, node: number, caller: Caller): Activity {
  const { kind, state, ageMs, blocks, blockedBy, user, client, sql } = request;
  const visible = {
    id: request.id(),
    node,
    kind,
    state,
    ageMs,
    blocks,
    database: request.database,
  };
  const hidden = !maySee(caller, request);
  const details = {
    user: user === ANONYMOUS ? undefined : user,
    client: client ?? undefined,
    sql: (sql && textOf(sql)) || undefined,
  };
  return { ...visible, ...(hidden ? {} : details), blockedBy: blockedBy ?? undefined, hidden };
}
