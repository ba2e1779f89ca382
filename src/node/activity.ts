/**
 * Lists and cancels a node's active requests. Requests are not registered when they arrive.
 * Instead, the list is built on demand from the queues that hold them
 * (docs/decisions/operations.md#activity).
 */

import { databaseOfUser } from "../model/database-tokens.ts";
import { databaseNameOf } from "../model/databases.ts";
import { type Problem, problem } from "../model/problems.ts";
import { ANONYMOUS } from "../model/users.ts";
import type { ActiveRequest } from "../ports/activity.ts";
import type { Readers } from "../ports/engine.ts";
import type { Environment } from "../ports/environment.ts";
import type { NodeId } from "../raft/entry.ts";
import type { Listable } from "./listable.ts";
import type { ReadGate } from "./read/read-gate.ts";
import { ReadTransaction } from "./read/read-transaction.ts";
import { PendingQuery } from "./read/reads.ts";
import type { Proposals } from "./write/proposals.ts";
import type { WriterActivity } from "./writer-driver/writer-activity.ts";
import { describeHolder } from "./writer-driver/writer-holder.ts";

/**
 * A request that holds the writer for this long is reported as a problem. This is half of a
 * client's default deadline.
 */
const BLOCKED_MS = 5_000;

export interface NodeActivityParts {
  readonly id: NodeId;
  readonly environment: Environment;
  readonly writer: Pick<WriterActivity, "holders" | "blockerOf" | "requests">;
  readonly proposals: Pick<Proposals, "requests">;
  readonly gate: Pick<ReadGate, "waiters">;
  readonly readers: Readers;
}

type Position = Pick<ActiveRequest, "state" | "blocks" | "blockedBy">;

export class NodeActivity {
  readonly #parts: NodeActivityParts;
  /** Combines the node's id and start time, so that request ids are not reused after a restart. */
  readonly #prefix: string;
  readonly #ids = new WeakMap<Listable, string>();
  #lastNumber = 0;

  constructor(parts: NodeActivityParts) {
    this.#parts = parts;
    this.#prefix = `${parts.id}-${Math.floor(parts.environment.wallMs()).toString(36)}`;
  }

  /** Returns the request's id, which is assigned on first use. */
  idOf(request: Listable): string {
    let id = this.#ids.get(request);
    if (id === undefined) {
      this.#lastNumber += 1;
      id = `${this.#prefix}-${this.#lastNumber}`;
      this.#ids.set(request, id);
    }
    return id;
  }

  list(): ActiveRequest[] {
    return this.#all().map(([request, position]) => this.#describe(request, position));
  }

  /** Returns the request with this id, or null if it does not exist or has finished. */
  find(id: string): ActiveRequest | null {
    const found = this.#all().find(([request]) => this.#ids.get(request) === id);
    return found === undefined ? null : this.#describe(...found);
  }

  problems(): Problem[] {
    const [holder] = this.#parts.writer
      .holders()
      .filter(({ request, heldMs, isAside }) => !request.isOver && heldMs >= BLOCKED_MS && !isAside)
      // A tenant's transaction blocks only that tenant, and must not be able to raise an alert.
      .filter(({ request }) => !("openedAtMs" in request && databaseOfUser(request.call.user)))
      .sort((one, other) => other.heldMs - one.heldMs);
    if (holder === undefined) return [];
    const id = this.idOf(holder.request);
    const message = `writes on node ${this.#parts.id} are blocked: ${describeHolder(id, holder)}`;
    const fix = `run balsa activity to see the request's user, client and SQL, and stop it with balsa cancel ${id}`;
    return [problem("WRITER_BLOCKED", message, fix)];
  }

  #all(): [Listable, Position][] {
    return [...this.#writes(), ...this.#reads()];
  }

  #writes(): Map<Listable, Position> {
    const { writer, proposals } = this.#parts;
    const found = new Map<Listable, Position>();
    const holders = writer.holders().filter(({ request }) => !request.isOver);
    const states = new Map(holders.map(({ request, state }) => [request, state]));
    const blocks = new Map<Listable | null, number>();
    for (const request of new Set([...writer.requests(), ...states.keys()])) {
      const state = states.get(request) ?? "waiting";
      const blocker = state === "waiting" ? writer.blockerOf(request) : null;
      blocks.set(blocker, (blocks.get(blocker) ?? 0) + 1);
      found.set(request, { state, blocks: 0, blockedBy: blocker && this.idOf(blocker) });
    }
    for (const [request, position] of found)
      found.set(request, { ...position, blocks: blocks.get(request) ?? 0 });
    for (const request of proposals.requests()) {
      const { whole } = request;
      // A failed step may also be waiting for a majority while its transaction is still open.
      if (!found.has(whole)) found.set(whole, { state: "committing", blocks: 0, blockedBy: null });
    }
    return found;
  }

  #reads(): Map<Listable, Position> {
    const { gate, readers } = this.#parts;
    const found = new Map<Listable, Position>();
    const add = (read: object, state: Position["state"], blocks: number) => {
      const isRead = read instanceof PendingQuery || read instanceof ReadTransaction;
      if (isRead) found.set(read, { state, blocks, blockedBy: null });
    };
    for (const waiter of gate.waiters()) add(waiter, "waiting", 0);
    for (const { sink, state, blocks } of readers.queries?.() ?? []) add(sink, state, blocks);
    return found;
  }

  #describe(request: Listable, position: Position): ActiveRequest {
    const { kind, sender, startedAtMs, sql, cancel } = request.describe();
    const client = sender.clientAddress || null;
    return {
      ...position,
      id: () => this.idOf(request),
      kind,
      database: sender.database ?? databaseNameOf(sender),
      user: sender.user ?? ANONYMOUS,
      client,
      ageMs: Math.max(0, Math.round(this.#parts.environment.monotonicMs() - startedAtMs)),
      sql,
      cancel: client === null || position.state === "committing" ? null : cancel,
    };
  }
}
