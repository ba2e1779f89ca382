/**
 * A simulated administrator, who creates the databases of the other clients and then keeps
 * creating, loading and dropping more. Each change would fail if it were applied twice, or if an
 * earlier one were lost.
 */

import Database from "better-sqlite3";
import { CATALOG, MAIN } from "../../src/model/databases.ts";
import { encodeCatalogChange, hashPart, nextUploadDigest } from "../../src/wire/catalog-codec.ts";
import type { CatalogChange } from "../../src/wire/generated/messages.ts";
import { encodeBatch } from "../../src/wire/statement-codec.ts";
import type { Covered } from "./coverage.ts";
import { type SessionParts, SimSession } from "./sim-session.ts";
import type { VictimClient } from "./victim-client.ts";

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
    super({ ...parts, writeOptions: { database: CATALOG } });
    this.#steps = names.map((name) => this.#change({ verb: "create", name }, "databases created"));
  }

  /** Whether it is still creating the databases of the other clients. */
  get isSettingUp(): boolean {
    return this.#round === 0;
  }

  protected opened(): void {
    // The outcome of a change in an expired session is unknown, so its round is abandoned.
    if (this.#round > 0) this.#steps = [];
    this.next();
  }

  protected next(): void {
    if (this.isStopped) return;
    if (this.#steps.length === 0) this.#steps = this.round(++this.#round);
    this.#steps.shift()?.();
  }

  protected round(number: number): Step[] {
    const name = `x${number}`;
    return [
      this.#change({ verb: "create", name }, "databases created"),
      this.#write(name, encodeBatch(NOISE)),
      ...this.replace(name, `_${name}`, "databases loaded"),
      this.#write(name, encodeBatch(NOISE)),
      () => this.later(400, () => this.next()),
      this.#change({ verb: "drop", name }, "databases dropped"),
    ];
  }

  protected replace(name: string, staging: string, counted: Covered, done?: () => void): Step[] {
    const file = {
      sha256: nextUploadDigest("", 0, hashPart(this.#file)),
      bytes: this.#file.length,
    };
    const upload = [
      { sql: "CREATE TABLE IF NOT EXISTS part (position, data)" },
      { sql: "REPLACE INTO part (rowid, position, data) VALUES (1, 0, ?)", args: [this.#file] },
    ];
    return [
      this.#change({ verb: "create", name: staging }, "databases created"),
      this.#write(staging, encodeBatch(upload)),
      this.#change({ verb: "replace", name, staging, ...file }, counted, done),
    ];
  }

  #change(change: CatalogChange, counted: Covered, then?: () => void): Step {
    const refused = () => {
      throw new Error(`${change.verb} ${change.name} should not have failed`);
    };
    const done = () => {
      this.parts.coverage.add(counted);
      then?.();
    };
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
              if (!this.mayRetry(code))
                throw new Error(`a write to ${database} failed with ${code}: ${message}`);
              again();
            }),
        });
      }, again);
    };
    return step;
  }
}

/** An administrator who replaces the content of main, the victim of the run, again and again. */
export class MainReplacer extends CatalogClient {
  replacements = 0;
  readonly #victim: VictimClient;
  readonly #pauseMs: number;

  /**
   * @param pauseMs the mean time before each replacement, which also distinguishes the staging
   *   databases of two clients
   */
  constructor(parts: SessionParts, victim: VictimClient, pauseMs: number) {
    super(parts, []);
    this.#victim = victim;
    this.#pauseMs = pauseMs;
  }

  protected override round(number: number): Step[] {
    let replaced = () => {};
    const begin = () => {
      replaced = this.#victim.replacing();
      this.next();
    };
    const done = () => {
      this.replacements += 1;
      replaced();
    };
    const steps = this.replace(MAIN, `_main${this.#pauseMs}-${number}`, "main replaced", done);
    return [() => this.later(this.#pauseMs, () => this.next()), ...steps.toSpliced(-1, 0, begin)];
  }
}
