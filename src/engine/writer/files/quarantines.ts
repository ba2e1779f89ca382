/**
 * The writer's list of the databases that are out of service. A change applies at once, and the
 * next commit stores it.
 */

import { existsSync } from "node:fs";
import type { Quarantine, QuarantineRequest } from "../../../model/quarantine.ts";
import type { DatabaseHealth, FailedRepair } from "../../../ports/engine.ts";
import type { LogIndex } from "../../../raft/entry.ts";
import { isBeforeSnapshot, listAside } from "../../shared/data-dir/aside-files.ts";
import { removeDatabaseFiles } from "../../shared/data-dir/pack.ts";
import type { Catalog } from "../../shared/tables/catalog.ts";

/** The reason can quote a statement, and every status repeats it. */
const REASON_LENGTH_MAX = 500;

type Reported = DatabaseHealth["quarantined"][number];

export class Quarantines {
  readonly #catalog: Catalog;
  readonly #mainPath: string;
  readonly #all = new Map<number, Reported>();
  readonly #unsaved = new Set<number>();
  /**
   * Requests for databases that do not exist yet, because the entry that creates them has crashed
   * the writer.
   */
  readonly early = new Map<number, QuarantineRequest>();
  #health: DatabaseHealth | null = null;
  /** The files that were set aside for a snapshot, and whose databases are in service again. */
  #obsolete: string[] = [];

  constructor(catalog: Catalog, mainPath: string) {
    this.#catalog = catalog;
    this.#mainPath = mainPath;
    for (const { id, name, generation, fault } of catalog.quarantined())
      if (fault !== null) this.#all.set(id, { ...fault, id, name, generation });
  }

  get(id: number): Reported | undefined {
    return this.#all.get(id);
  }

  has(id: number): boolean {
    return this.#all.has(id);
  }

  /** Quarantines a database. One that is quarantined already keeps its first fault. */
  add(request: QuarantineRequest): void {
    if (!this.has(request.id)) this.set(request);
  }

  set(request: QuarantineRequest): void {
    const { id } = request;
    const row = this.#catalog.byId(id);
    if (row === undefined) return void this.early.set(id, request);
    const { name, generation } = row;
    if (generation !== (request.generation ?? generation)) return;
    const { cause, isPageDamage, isWalDamage, mismatch, sources, isDisputed } = request;
    const fault = {
      cause,
      reason: request.reason.slice(0, REASON_LENGTH_MAX),
      isPageDamage,
      isWalDamage,
      mismatch,
      sources,
      isDisputed,
    };
    this.#all.set(id, { ...fault, id, name, generation });
    this.#unsaved.add(id);
    this.#health = null;
  }

  /** Changes what is reported about a quarantined database. */
  update(
    id: number,
    change: { readonly name: string } | { readonly failedRepair: FailedRepair },
  ): void {
    const quarantine = this.get(id);
    if (quarantine === undefined) return;
    this.#all.set(id, { ...quarantine, ...change });
    this.#health = null;
  }

  /** Call this when the catalog records that a database has been repaired or dropped. */
  remove(id: number): void {
    this.#all.delete(id);
    this.#unsaved.delete(id);
    if (this.#health === null) return;
    const { quarantined, setAside, rebuiltIndex } = this.#health;
    if (quarantined.length + setAside.length > 0 || rebuiltIndex > 0) this.#health = null;
  }

  /** Records a logged repair in the catalog's open transaction. */
  rebuilt(id: number, index: LogIndex): void {
    this.#catalog.setRebuilt(id, index);
    const quarantine = this.get(id);
    // The administrator has chosen the content, so any node that has it in service is a source.
    if (quarantine?.sources !== undefined)
      this.set({ ...quarantine, sources: undefined, isDisputed: true });
    this.#health = null;
  }

  /** Records in the catalog's open transaction that another node's copy has replaced a file. */
  fetched(index: LogIndex): void {
    this.#catalog.setFetchedIndex(index);
    this.#health = null;
  }

  get hasUnsaved(): boolean {
    return this.#unsaved.size > 0;
  }

  /** Stores the changes in the catalog's open transaction. */
  save(): void {
    for (const unsaved of this.#unsaved) {
      const { id, name, generation, failedRepair, ...fault } = this.#all.get(unsaved) ?? {};
      this.#catalog.quarantine.set(unsaved, fault as Quarantine);
    }
    this.#unsaved.clear();
  }

  /** Call this when a file has been set aside, or an image has been published. */
  listAgain(): void {
    this.#health = null;
  }

  /**
   * Deletes the files that were set aside and are no longer needed, and notices when an operator
   * has deleted one.
   */
  checkSetAside(): void {
    for (const path of this.#obsolete.splice(0)) removeDatabaseFiles(path);
    if (this.#health?.setAside.some(({ path }) => !existsSync(path))) this.#health = null;
  }

  /** Returns the same object until its content changes. */
  health(withoutChecksums: DatabaseHealth["withoutChecksums"]): DatabaseHealth {
    if (this.#health !== null && this.#health.withoutChecksums === withoutChecksums)
      return this.#health;
    const { id: rebuiltId, rebuiltIndex = 0 } = this.#catalog.lastRebuilt() ?? {};
    const files = listAside(this.#mainPath, this.#catalog);
    const setAside = files.filter(({ id, path }) => this.has(id) || !isBeforeSnapshot(path));
    this.#obsolete = files.filter((file) => !setAside.includes(file)).map(({ path }) => path);
    const quarantined = [...this.#all.values()];
    const imageCount = this.#catalog.images.count() || undefined;
    const fetchedIndex = this.#catalog.fetchedIndex || undefined;
    this.#health = {
      quarantined,
      setAside,
      rebuiltIndex,
      rebuiltId,
      fetchedIndex,
      imageCount,
      withoutChecksums,
    };
    return this.#health;
  }
}
