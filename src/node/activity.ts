/**
 * Lists the requests of a node, and cancels one. Requests are not registered when they arrive: the list is collected on demand
 * from the queues that they are in (docs/decisions/activity.md).
 */

import { type Problem, problem } from "../model/problems.ts";
import type { ActiveRequest } from "../ports/activity.ts";
import type { Readers } from "../ports/engine.ts";
import type { Environment } from "../ports/environment.ts";
import type { NodeId } from "../raft/entry.ts";
import type { Listable } from "./listable.ts";
import type { ReadGate } from "./read/read-gate.ts";
import { ReadTransaction } from "./read/read-transaction.ts";
import { PendingQuery } from "./read/reads.ts";
import type { Proposals } from "./write/proposals.ts";
import { describeHolder } from "./writer-driver/writer-holder.ts";
import type { WriterLeader } from "./writer-driver/writer-leader.ts";

/** A request that holds the writer for this long is a problem: half of a client's default deadline. */
const BLOCKED_MS = 5_000;

export interface NodeActivityParts {
  readonly id: NodeId;
  readonly environment: Environment;
  readonly writer: Pick<WriterLeader, "holder" | "requests">;
  readonly proposals: Pick<Proposals, "requests">;
  readonly gate: Pick<ReadGate, "waiters">;
  readonly readers: Readers;
}

type Position = Pick<ActiveRequest, "state" | "blocks" | "blockedBy">;

export class NodeActivity {
  readonly #parts: NodeActivityParts;
  /** The node's id and its start time, so that an id from before a restart matches nothing. */
  readonly #prefix: string;
  readonly #ids = new WeakMap<Listable, string>();
  #lastNumber = 0;

  constructor(parts: NodeActivityParts) {
    this.#parts = parts;
    this.#prefix = `${parts.id}-${Math.floor(parts.environment.wallMs()).toString(36)}`;
  }

  /** A request gets its id when it is first shown. */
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

  /** Null: there is no such request, or it has ended. */
  find(id: string): ActiveRequest | null {
    const found = this.#all().find(([request]) => this.#ids.get(request) === id);
    return found === undefined ? null : this.#describe(...found);
  }

  problems(): Problem[] {
    const holder = this.#parts.writer.holder();
    if (holder === null || holder.request.isOver || holder.heldMs < BLOCKED_MS) return [];
    const id = this.idOf(holder.request);
    const message = `node ${this.#parts.id} executes no other writes: ${describeHolder(id, holder)}`;
    const fix = `see its user, client and SQL with balsa activity, and end it with balsa cancel ${id}`;
    return [problem("WRITER_BLOCKED", message, fix)];
  }

  #all(): [Listable, Position][] {
    return [...this.#writes(), ...this.#reads()];
  }

  #writes(): Map<Listable, Position> {
    const { writer, proposals } = this.#parts;
    const found = new Map<Listable, Position>();
    const holder = writer.holder();
    const blockedBy = holder === null ? "" : this.idOf(holder.request);
    for (const request of writer.requests()) {
      if (request !== holder?.request)
        found.set(request, { state: "waiting", blocks: 0, blockedBy });
    }
    if (holder !== null && !holder.request.isOver) {
      const state = holder.isIdle ? "idle" : "running";
      found.set(holder.request, { state, blocks: found.size, blockedBy: "" });
    }
    for (const request of proposals.requests()) {
      const whole = request.transaction ?? request;
      // The error of a step can wait for a majority too, while its transaction stays open.
      if (!found.has(whole)) found.set(whole, { state: "committing", blocks: 0, blockedBy: "" });
    }
    return found;
  }

  #reads(): Map<Listable, Position> {
    const { gate, readers } = this.#parts;
    const found = new Map<Listable, Position>();
    const add = (read: object, state: Position["state"], blocks: number) => {
      const isRead = read instanceof PendingQuery || read instanceof ReadTransaction;
      if (isRead) found.set(read, { state, blocks, blockedBy: "" });
    };
    for (const waiter of gate.waiters()) add(waiter, "waiting", 0);
    for (const { sink, state, blocks } of readers.queries?.() ?? []) add(sink, state, blocks);
    return found;
  }

  #describe(request: Listable, position: Position): ActiveRequest {
    const { kind, sender, startedAtMs, sql, cancel } = request.describe();
    const client = sender.clientAddress ?? "";
    return {
      ...position,
      id: () => this.idOf(request),
      kind,
      user: sender.user ?? "",
      client,
      ageMs: Math.max(0, Math.round(this.#parts.environment.monotonicMs() - startedAtMs)),
      sql,
      cancel: client === "" || position.state === "committing" ? null : cancel,
    };
  }
}
