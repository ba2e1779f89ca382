/**
 * Activity and CancelActivity of balsa.v1.Cluster. An administrator sees and cancels every request. Other users cancel their
 * own, and see those of others without user, client and SQL.
 */

import { BalsaError, failure } from "../../model/errors.ts";
import { permissionDenied } from "../../model/users.ts";
import type { ActiveRequest } from "../../ports/activity.ts";
import type { NodeService } from "../../ports/node-service.ts";
import type {
  Activity,
  ActivityResponse,
  CancelActivityResponse,
} from "../../wire/generated/messages.ts";
import { textOf } from "../../wire/statement-text.ts";
import type { Access, Caller } from "../access/access.ts";

/** Requests in one response: each costs the node's thread the time to tokenize its SQL. */
const LISTED_MAX = 200;

type Node = Pick<NodeService, "activity" | "status">;

/** The oldest requests; those that run or are idle come before those that only wait. */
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
    audit.write("warn", { user, activity: id }, "refused: it needs the role admin");
    const { message } = permissionDenied(user, "admin");
    throw new BalsaError("PERMISSION_DENIED", `${id} belongs to another user: ${message}`);
  }
  if (request.cancel === null) {
    const why =
      request.sql === null || request.client === ""
        ? "only statements and transactions of clients can"
        : "it is being committed";
    throw new BalsaError("REFUSED", `${id} cannot be cancelled: ${why}`);
  }
  const what = request.kind === "read" || request.kind === "write" ? request.kind : "transaction";
  const by = user === "" ? "" : ` by user ${user}`;
  const effect = request.kind.startsWith("read") ? "" : "; nothing of it took effect";
  const message = `the ${what} was cancelled${by} with balsa cancel${effect}`;
  request.cancel(failure("CANCELLED", message, "not-applied", { activity: id }));
  audit.cancelled({ user, activity: id, owner: request.user, client: request.client });
  return { kind: request.kind, client: request.client };
}

function maySee({ user, role }: Caller, request: ActiveRequest): boolean {
  return role === "admin" || user === request.user;
}

function shown(request: ActiveRequest, node: number, caller: Caller): Activity {
  const { kind, state, ageMs, blocks, blockedBy, user, client, sql } = request;
  const visible = { id: request.id(), node, kind, state, ageMs, blocks, blockedBy };
  if (!maySee(caller, request)) return { ...visible, hidden: true, user: "", client: "", sql: "" };
  return { ...visible, hidden: false, user, client, sql: sql === null ? "" : textOf(sql) };
}
