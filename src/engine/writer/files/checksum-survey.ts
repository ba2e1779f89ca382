/** Finds the databases whose files lack page checksums, for the node's status. */

import { CATALOG_ID, isStagingName } from "../../../model/databases.ts";
import { isMarked } from "../../shared/sqlite/page-checksums.ts";
import { type Catalog, catalogPath, databasePath } from "../../shared/tables/catalog.ts";

/** The number of files that one call to `advance` reads. */
const FILES_PER_CALL = 200;
const NAMES_MAX = 5;

export class ChecksumSurvey {
  /** The first few of these databases, and the number of all. It changes only with its content. */
  lacking: { readonly names: readonly string[]; readonly count: number } | undefined;
  readonly #mainPath: string;
  readonly #catalog: Catalog;
  readonly #ofOpen: (id: number) => boolean | undefined;
  readonly #unread: Set<number>;
  readonly #lacking = new Set<number>();

  /** @param ofOpen whether an open database has checksums, or undefined if it is closed */
  constructor(mainPath: string, catalog: Catalog, ofOpen: (id: number) => boolean | undefined) {
    this.#ofOpen = ofOpen;
    this.#mainPath = mainPath;
    this.#catalog = catalog;
    this.#unread = new Set([CATALOG_ID, ...catalog.ids()]);
  }

  /** Call this when a database has a new file. */
  add(id: number): void {
    this.#unread.add(id);
  }

  /** Reads the next files. Those without checksums are read again, since they may be dropped. */
  advance(): void {
    if (this.#unread.size === 0) for (const id of this.#lacking) this.#unread.add(id);
    let count = 0;
    for (const id of this.#unread) {
      if (count++ === FILES_PER_CALL) break;
      this.#unread.delete(id);
      if (this.#lacks(id)) this.#lacking.add(id);
      else this.#lacking.delete(id);
    }
    const names = [...this.#lacking].slice(0, NAMES_MAX).flatMap((id) => this.#nameOf(id) ?? []);
    const lacking = names.length === 0 ? undefined : { names, count: this.#lacking.size };
    if (JSON.stringify(lacking) !== JSON.stringify(this.lacking)) this.lacking = lacking;
  }

  #lacks(id: number): boolean {
    const path = id === CATALOG_ID ? catalogPath(this.#mainPath) : databasePath(this.#mainPath, id);
    // Reading a file that is open would keep another descriptor until it is closed.
    return (this.#ofOpen(id) ?? isMarked(path)) === false && this.#nameOf(id) !== undefined;
  }

  #nameOf(id: number): string | undefined {
    if (id === CATALOG_ID) return "the catalog";
    const name = this.#catalog.byId(id)?.name;
    return name === undefined || isStagingName(name) ? undefined : `"${name}"`;
  }
}
