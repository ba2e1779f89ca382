/**
 * A simulated client that sends requests which the writer must refuse. An interactive transaction
 * follows each of them immediately, so that it starts early, and the refusal must not disturb it.
 */

import { CATALOG, MAIN } from "../../src/model/databases.ts";
import type { Failure } from "../../src/model/errors.ts";
import type {
  BeginCall,
  ExecuteCall,
  NodeService,
  StepCall,
} from "../../src/ports/node-service.ts";
import { encodeCatalogChange, moveChange, ticketOf } from "../../src/wire/catalog-codec.ts";
import type { CatalogChange } from "../../src/wire/generated/messages.ts";
import { encodeCall } from "../../src/wire/procedure-codec.ts";
import { encodeBatch } from "../../src/wire/statement-codec.ts";
import { demand } from "./checkers/violation.ts";
import { type SessionParts, SimSession } from "./sim-session.ts";

type Refusal = readonly [code: string, request: Partial<ExecuteCall>];

const TABLE = { sql: "CREATE TABLE IF NOT EXISTS held (noise NOT NULL)" };
const INSERT = encodeBatch([TABLE, { sql: "INSERT INTO held VALUES (random())" }]);
const DROP_MISSING = encodeCatalogChange({ verb: "drop", name: "missing" });
const CALL = { session: 0, sequence: 0, acknowledgedThrough: 0, user: "", timeoutMs: 1_000 };
export const BEGIN: BeginCall = {
  ...CALL,
  batch: INSERT,
  // This client abandons its transaction if the node is paused, and the default timeout is longer
  // than a run.
  idleMs: 2_000,
  totalMs: 0,
  readOnly: false,
  consistency: "linearizable",
  atLeast: 0,
  maxStalenessMs: 0,
};

const batchOf = (batch: Uint8Array) => ({ action: { kind: "batch", batch } }) as const;
const sqlOf = (sql: string) => batchOf(encodeBatch([TABLE, { sql }]));
const inDatabase = (database: string) => ({ writeOptions: { database } });

/** A leader with another engine version refuses all of them; faults/upgrades.ts causes that. */
const REFUSALS: readonly Refusal[] = [
  ["NO_SUCH_DATABASE", inDatabase("missing")],
  ["PERMISSION_DENIED", { user: "removed" }],
  ["UNAUTHENTICATED", { user: "database:a", token: "revoked", ...inDatabase("a") }],
  ["SESSION_EXPIRED", { session: 2 ** 31, sequence: 1 }],
  ["INVALID_ARGUMENT", { action: { kind: "resolveTransaction" } }],
  ["PROTOCOL", batchOf(Uint8Array.of(0x0a, 0x7f))],
  ["NO_SUCH_PROCEDURE", batchOf(encodeCall("missing", [], Infinity))],
  ["NO_SUCH_DATABASE", { ...batchOf(DROP_MISSING), ...inDatabase(CATALOG) }],
  ["REFUSED", inDatabase(CATALOG)],
  ["REFUSED", sqlOf("ATTACH 'other' AS other")],
  ["SQLITE_ERROR", sqlOf("INSERT INTO missing VALUES (1)")],
  ["SQLITE_CONSTRAINT_NOTNULL", sqlOf("INSERT INTO held VALUES (NULL)")],
];
const AFTER_MOVES: readonly Refusal[] = [
  ["DATABASE_FROZEN", inDatabase("frozen")],
  ["DATABASE_MOVED", inDatabase("moved")],
];

/**
 * Returns the changes that create a database and freeze it for longer than any run lasts. Its name
 * is the move's secret.
 */
function freeze(name: string): CatalogChange[] {
  const ticket = ticketOf(name);
  const route = { source: "1", cluster: "2", shard: "other", endpoints: "other:1" };
  return [
    { verb: "create", name },
    moveChange(name, { step: "leave", ticket, route }),
    moveChange(name, { step: "freeze", ticket, pauseMs: 2 ** 31 - 1 }),
  ];
}

export class RefusedClient extends SimSession {
  readonly #refusals: readonly Refusal[];
  readonly #home: string;
  readonly #setup: Uint8Array[] = [];
  #hasBegun = false;

  /** @param home the database for its requests, which it creates unless that is main */
  constructor(parts: SessionParts, hasNamed: boolean, home: string) {
    super({ ...parts, ...inDatabase(CATALOG) });
    this.#home = home;
    if (home !== MAIN) this.#setup.push(encodeCatalogChange({ verb: "create", name: home }));
    this.#refusals = hasNamed ? [...REFUSALS, ...AFTER_MOVES] : REFUSALS;
    if (!hasNamed) return;
    const release = { step: "release", ticket: ticketOf("moved"), secret: "moved" } as const;
    const changes = [...freeze("frozen"), ...freeze("moved"), moveChange("moved", release)];
    this.#setup.push(...changes.map(encodeCatalogChange));
  }

  /**
   * If the session expires during the setup, the state of the moves is unknown, and this client
   * stops.
   */
  protected opened(): void {
    if (!this.#hasBegun) this.next();
  }

  protected next(): void {
    if (this.isStopped) return;
    this.#hasBegun = true;
    const batch = this.#setup.shift();
    if (batch === undefined) return this.#round();
    const refused = () => {
      throw new Error("the setup for refused requests should not have failed");
    };
    this.busy = true;
    this.send(
      this.numbered(batch, () => {}, refused),
      false,
    );
  }

  #round(): void {
    const next = () => this.later(100, () => this.next());
    this.ask((node, once) => {
      this.#sendRefused(node);
      this.#transact(node, () => once(next));
    }, next);
  }

  /**
   * Sends the request as a plain write, or as the start of a transaction if its content does not
   * matter.
   */
  #sendRefused(node: NodeService): void {
    const { random, coverage } = this.parts;
    const [expected, refused] = random.pick(this.#refusals);
    const request = { ...inDatabase(this.#home), ...refused };
    const failed = ({ code, message }: { code: string; message: string }) => {
      if (code === expected) return coverage.add("invalid requests refused");
      const isLost = this.mayRetry(code, this.#home) || code === "TRANSACTION_ABORTED";
      this.#demand(isLost, `expected ${expected}, but got ${code}: ${message}`);
    };
    const done = () => failed({ code: "OK", message: "it was executed" });
    if (request.action === undefined && random.chance(0.3))
      node.begin({ ...BEGIN, ...request }, { opened: done, failed });
    else node.execute({ ...CALL, ...batchOf(INSERT), ...request }, { done, failed });
  }

  /**
   * Holds the writer for long enough that SQLite sometimes commits the earlier requests in between.
   */
  #transact(node: NodeService, ended: () => void): void {
    const { random, coverage } = this.parts;
    const failed = ({ code, message }: Failure) => {
      const isLost = this.mayRetry(code, this.#home) || code.startsWith("TRANSACTION_");
      this.#demand(isLost, `a transaction failed with ${code}: ${message}`);
      ended();
    };
    const step = (kind: StepCall["step"], done: () => void) =>
      this.later(8, () => {
        // A node that has been killed must not receive further calls.
        if (!this.parts.nodes().includes(node)) return ended();
        running.step({ step: kind, batch: INSERT, timeoutMs: 1_000 }, { done, failed });
      });
    const finish = () =>
      step(random.pick(["commit", "rollback"] as const), () => {
        coverage.add("transactions after a refusal");
        ended();
      });
    const begin = { ...BEGIN, ...inDatabase(this.#home) };
    const running = node.begin(begin, { opened: () => step("run", finish), failed });
  }

  #demand(isTrue: boolean, details: string): void {
    this.later(0, () => demand(isTrue, "a refusal affects only its request", () => details));
  }
}
