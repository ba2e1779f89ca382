/**
 * A simulated administrator who publishes images. It delivers each one to a random majority, as the
 * leader's upload would, so the other nodes must fetch the database. An image may be lost only if
 * all of its holders have since lost their files.
 */

import Database from "better-sqlite3";
import { CATALOG } from "../../src/model/databases.ts";
import { encodeCatalogChange } from "../../src/wire/catalog-codec.ts";
import type { CatalogChange } from "../../src/wire/generated/messages.ts";
import { imageName } from "../../src/wire/image-codec.ts";
import { encodeBatch } from "../../src/wire/statement-codec.ts";
import { type SessionParts, SimSession } from "./sim-session.ts";
import type { World } from "./world.ts";

const FILE = new Database(":memory:").exec("CREATE TABLE scratch (noise)").serialize();
/** It fails in a database that does not have the image's content. */
const WRITE = encodeBatch([{ sql: "INSERT INTO scratch VALUES (random())" }]);
const WRITES = 4;

export class ImageClient extends SimSession {
  readonly #world: World;
  #steps: (() => void)[] = [];
  #round = 0;
  /** The databases that may exist, each with the `losses` of its holders at the delivery. */
  readonly #holders = new Map<string, Map<number, number | undefined>>();

  constructor(parts: SessionParts, world: World) {
    super({ ...parts, writeOptions: { database: CATALOG } });
    this.#world = world;
  }

  /** The databases that may exist, but whose image may have been lost. */
  get lost(): string[] {
    return [...this.#holders.keys()].filter((name) => this.#isLost(name));
  }

  protected opened(): void {
    this.#steps = [];
    this.next();
  }

  protected next(): void {
    if (this.isStopped) return;
    if (this.#steps.length === 0) this.#steps = this.#nextRound();
    this.#steps.shift()?.();
  }

  protected override isRefusal(code: string): boolean {
    return code === "REFUSED" || code === "NO_SUCH_DATABASE";
  }

  #nextRound(): (() => void)[] {
    const name = `i${++this.#round}`;
    const staging = `_${name}`;
    const drop = () => this.#change({ verb: "drop", name }, () => this.#holders.delete(name));
    return [
      () => this.#change({ verb: "create", name: staging }),
      () => this.#publish(name, staging),
      ...Array.from({ length: WRITES }, () => () => this.#write(name)),
      // Some are left for the final comparison.
      ...(this.parts.random.chance(0.7) ? [drop] : []),
    ];
  }

  #publish(name: string, staging: string): void {
    if (this.isStopped) return;
    const { hosts, referee } = this.#world;
    const reached = hosts.filter(({ life }) => life !== null && this.parts.random.chance(0.75));
    const holders = reached.map(({ id }) => id);
    const { voters } = referee.configurations.last.configuration;
    if (voters.filter((id) => holders.includes(id)).length <= voters.length / 2)
      return this.later(50, () => this.#publish(name, staging));
    const image = { name: imageName(referee.ledger.length, staging), holders };
    for (const id of holders) this.#world.host(id).store.receiveImage?.(image.name, FILE);
    this.#holders.set(name, new Map(holders.map((id) => [id, this.#world.host(id).store.losses])));
    const file = {
      staging,
      image: { ...image, pieces: 0, sha256: "", versions: "" },
      bytes: FILE.length,
    };
    const published = () => this.parts.coverage.add("images published");
    this.#change({ verb: "create", name, ...file }, published, () => {
      this.#steps = [() => this.#change({ verb: "drop", name: staging })];
    });
  }

  #change(change: CatalogChange, done = (): unknown => null, refused = () => {}): void {
    this.busy = true;
    this.send(this.numbered(encodeCatalogChange(change), done, refused), false);
  }

  #write(database: string): void {
    if (this.isStopped) return;
    const numbers = { session: 0, sequence: 0, acknowledgedThrough: 0, timeoutMs: 1_000 };
    const action = { kind: "batch", batch: WRITE } as const;
    const again = () => this.later(30, () => this.#write(database));
    const failed = (code: string, message: string) => {
      if (code === "DATABASE_BROKEN" && this.#isLost(database)) return this.next();
      if (code !== "DATABASE_REPAIRING" && !this.mayRetry(code))
        throw new Error(`a write to the image ${database} failed with ${code}: ${message}`);
      again();
    };
    this.ask((node, once) => {
      node.execute(
        { ...numbers, action, writeOptions: { database }, user: "" },
        {
          done: () => once(() => this.later(100, () => this.next())),
          failed: ({ code, message }) => once(() => failed(code, message)),
        },
      );
    }, again);
  }

  #isLost(name: string): boolean {
    const { voters } = this.#world.referee.configurations.last.configuration;
    return [...(this.#holders.get(name) ?? [])].every(
      ([id, losses]) => !voters.includes(id) || this.#world.host(id).store.losses !== losses,
    );
  }
}
