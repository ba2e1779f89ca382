/**
 * A simulated administrator, who creates the databases of the other clients and then keeps creating, loading and dropping more.
 * Each change would fail if it were applied twice, or if an earlier one were lost.
 */

import { createHash } from "node:crypto";
import Database from "better-sqlite3";
import { encodeCatalogChange } from "../../src/wire/catalog-codec.ts";
import type { CatalogChange } from "../../src/wire/generated/messages.ts";
import { encodeBatch } from "../../src/wire/statement-codec.ts";
import type { Covered } from "./coverage.ts";
import { RETRY, type SessionParts, SimSession } from "./sim-session.ts";

type Step = () => void;

const TABLE = "CREATE TABLE IF NOT EXISTS scratch (noise)";
const NOISE = [{ sql: TABLE }, { sql: "INSERT INTO scratch VALUES (random())" }];

export class CatalogClient extends SimSession {
  readonly #file = new Database(":memory:")
    .exec(`${TABLE}; INSERT INTO scratch VALUES (1)`)
    .serialize();
  #steps: Step[];
  #round = 0;

  constructor(parts: SessionParts, names: readonly string[]) {
    super(parts);
    this.#steps = names.map((name) => this.#change({ verb: "create", name }, "databases created"));
  }

  protected opened(): void {
    // The outcome of a change in an expired session is unknown, so its round is abandoned.
    if (this.#round > 0) this.#steps = [];
    this.next();
  }

  protected next(): void {
    if (this.isStopped) return;
    if (this.#steps.length === 0) this.#steps = this.#nextRound();
    this.#steps.shift()?.();
  }

  #nextRound(): Step[] {
    this.#round += 1;
    const [name, staging] = [`x${this.#round}`, `_x${this.#round}`];
    const sha256 = createHash("sha256").update(this.#file).digest("hex");
    const upload = [
      { sql: "CREATE TABLE IF NOT EXISTS part (data)" },
      { sql: "REPLACE INTO part (rowid, data) VALUES (1, ?)", args: [this.#file] },
    ];
    return [
      this.#change({ verb: "create", name }, "databases created"),
      this.#write(name, encodeBatch(NOISE)),
      this.#change({ verb: "create", name: staging }, "databases created"),
      this.#write(staging, encodeBatch(upload)),
      this.#change({ verb: "replace", name, staging, sha256 }, "databases loaded"),
      this.#write(name, encodeBatch(NOISE)),
      () => this.later(400, () => this.next()),
      this.#change({ verb: "drop", name }, "databases dropped"),
    ];
  }

  #change(change: CatalogChange, counted: Covered): Step {
    const refused = () => {
      throw new Error(`${change.verb} ${change.name} should not have failed`);
    };
    const done = () => this.parts.coverage.add(counted);
    return () => {
      this.busy = true;
      this.send(this.numbered(encodeCatalogChange(change), done, refused), false);
    };
  }

  /** The write has no session, so it may be applied more than once. */
  #write(database: string, batch: Uint8Array): Step {
    const numbers = { session: 0, sequence: 0, acknowledgedThrough: 0 };
    const call = {
      action: { kind: "batch" as const, batch },
      ...numbers,
      writeOptions: { database },
      user: "",
      timeoutMs: 1_000,
    };
    const again = () => this.later(30, step);
    const step = () => {
      if (this.isStopped) return;
      this.ask((node, once) => {
        node.execute(call, {
          done: () => once(() => this.later(5, () => this.next())),
          failed: ({ code, message }) =>
            once(() => {
              if (!RETRY.has(code))
                throw new Error(`a write to ${database} failed with ${code}: ${message}`);
              again();
            }),
        });
      }, again);
    };
    return step;
  }
}
