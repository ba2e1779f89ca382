/**
 * Creates, replaces and drops databases: checks the change, and updates the catalog and the files.
 */

import { existsSync, linkSync, mkdirSync, readdirSync } from "node:fs";
import { dirname, join } from "node:path";
import {
  checkDatabaseName,
  DATABASES_MAX,
  databaseExists,
  FIRST_NAMED_ID,
  isStagingName,
  MAIN,
  noSuchDatabase,
} from "../../../model/databases.ts";
import { BalsaError } from "../../../model/errors.ts";
import { limitExceeded } from "../../../model/limits.ts";
import { survivesRestore } from "../../../model/moves.ts";
import type { Fault } from "../../../model/quarantine.ts";
import type { Configuration, LogIndex } from "../../../raft/entry.ts";
import { messageOf } from "../../../std/error-message.ts";
import { PRIVATE_DIRECTORY, syncPathNow } from "../../../std/files.ts";
import type {
  CatalogAction,
  CatalogChange,
  WriteContext,
} from "../../../wire/generated/messages.ts";
import { keepAsideFiles } from "../../shared/data-dir/aside-files.ts";
import { removeDatabaseFiles } from "../../shared/data-dir/pack.ts";
import {
  catalogPath,
  databasePath,
  databasesDirectory,
  imagePath,
  imagesDirectory,
} from "../../shared/tables/catalog.ts";
import type { TokenTable } from "../../shared/tables/token-table.ts";
import type { ReplicatedDatabase } from "../database/replicated-database.ts";
import type { DatabaseCommits } from "../files/database-commits.ts";
import type { FileRemover } from "../files/file-remover.ts";
import type { OpenDatabases, OpenDatabasesParts } from "../files/open-databases.ts";
import type { SpaceGuard } from "../request/space-guard.ts";
import {
  adoptImage,
  checkImage,
  loadRows,
  obsoleteImages,
  refuseChecksums,
  requireEarlier,
} from "./load-database.ts";
import type { StateMachineOptions } from "./state-machine-options.ts";

export interface CatalogChangesParts
  extends Pick<OpenDatabasesParts, "mainPath" | "catalog" | "connect">,
    Pick<StateMachineOptions, "isSkipped"> {
  readonly databases: OpenDatabases;
  readonly commits: Pick<DatabaseCommits, "forget">;
  readonly tokens: Pick<TokenTable, "replaceAll">;
  readonly space: Pick<SpaceGuard, "requireAmple">;
  readonly remover: Pick<FileRemover, "remove">;
  configuration(): Configuration | null;
  allowsChecksums(): boolean;
}

const ID_BYTES = 6;

export class CatalogChanges {
  readonly #parts: CatalogChangesParts;
  readonly #databases: OpenDatabases;
  #mayHaveUnlisted = true;
  /**
   * Whether the catalog's open transaction publishes an image. `removeImages` must precede
   * any write to its database, or the changed file might be published a second time.
   */
  isPublishing = false;

  constructor(parts: CatalogChangesParts) {
    this.#parts = parts;
    this.#databases = parts.databases;
  }

  /**
   * Turns a request into the action to log, and creates its file.
   * @throws BalsaError if the change is not possible
   */
  plan(change: CatalogChange, { seed, timeMs }: WriteContext): CatalogAction {
    const { catalog } = this.#parts;
    const { verb, name, staging } = change;
    if (!isStagingName(name)) checkDatabaseName(name);
    const row = catalog.byName(name);
    if (verb === "create") {
      if (row !== undefined) throw databaseExists(name);
    } else {
      if (name === MAIN && verb !== "replace")
        throw new BalsaError(
          "REFUSED",
          "the database main cannot be dropped, but its content can be replaced",
        );
      if (row === undefined) throw noSuchDatabase(name);
      if (verb === "drop") return { change: { verb, name }, id: row.id };
    }
    const isUpload = isStagingName(name) && change.move === undefined;
    const needsFile = verb === "replace" || change.image !== undefined;
    // The copy that a move leaves behind is no source, because it may still be lent.
    const isSource = (source: string) => isStagingName(source) && !survivesRestore(source);
    if (staging === undefined ? needsFile : !isSource(staging) || isUpload)
      throw new BalsaError(
        "INVALID_ARGUMENT",
        "a file is loaded from a staging database into an ordinary one",
      );
    // A staging database is counted, but it may exceed the limit so that a database can always be
    // replaced.
    if (row === undefined && !isUpload && catalog.count() - (staging ? 1 : 0) >= DATABASES_MAX) {
      const advice = "drop a database, or use another cluster";
      throw limitExceeded("databases", DATABASES_MAX, "the number of databases", advice);
    }
    let id = FIRST_NAMED_ID + Buffer.from(seed).readUIntLE(0, ID_BYTES);
    while (catalog.byId(id) !== undefined) id += 1;
    if (name === MAIN) id = (this.#databases.mainId % (FIRST_NAMED_ID - 1)) + 1;
    const source = staging === undefined ? null : this.#databases.byName(staging);
    this.#parts.space.requireAmple(0);
    checkImage(this.#parts.mainPath, change, this.#parts.configuration());
    try {
      this.#createFile(id, source, change, timeMs);
    } catch (error) {
      removeDatabaseFiles(databasePath(this.#parts.mainPath, id));
      if (error instanceof BalsaError && error.code !== "PROTOCOL") throw error;
      const isFull = /^(ENOSPC|EDQUOT|SQLITE_FULL)$/.test(
        (error as NodeJS.ErrnoException).code ?? "",
      );
      throw new BalsaError(
        isFull ? "NO_SPACE" : "REFUSED",
        `the database "${name}" cannot be created: ${messageOf(error)}`,
      );
    }
    return { change, id };
  }

  /**
   * Creates the file for an action from the log, and changes the catalog.
   * @returns the reason if that is not possible
   */
  apply({ change, id }: CatalogAction): string | null {
    const { catalog } = this.#parts;
    if (change === undefined) return "the change is missing";
    const { verb, name, staging } = change;
    const listed = catalog.byName(name)?.id;
    const isPossible =
      verb === "drop" ? listed === id : (listed === undefined) === (verb === "create");
    if (!isPossible || (staging !== undefined && catalog.byName(staging) === undefined))
      return `the catalog differs for "${name}"`;
    let fault: Fault | null = this.#databases.quarantines.early.get(id) ?? null;
    if (verb !== "drop" && fault === null && this.#parts.isSkipped?.(id) !== true) {
      const source =
        staging === undefined ? null : this.#databases.byId(catalog.byName(staging)?.id ?? 0);
      fault = this.#databases.attempt(id, () => {
        if (source === null && staging !== undefined && change.image === undefined)
          throw new Error("the upload of its file is quarantined");
        this.#createFile(id, source, change);
      });
      if (fault !== null) removeDatabaseFiles(databasePath(this.#parts.mainPath, id));
    }
    this.change({ change, id });
    if (fault !== null) this.#databases.fail(id, fault);
    return null;
  }

  /**
   * Creates a database on disk. An existing file is from an earlier attempt, whose later entries
   * are all redone.
   * @param staging holds the content, unless the change has an image or is for an empty database
   * @param nowMs the log time, on the leader
   * @throws BalsaError PROTOCOL if the content does not match the change's digest
   */
  #createFile(
    id: number,
    staging: ReplicatedDatabase | null,
    change: CatalogChange,
    nowMs?: number,
  ): void {
    const [dir, path] = [
      databasesDirectory(this.#parts.mainPath),
      databasePath(this.#parts.mainPath, id),
    ];
    if (!existsSync(dir)) {
      mkdirSync(dir, PRIVATE_DIRECTORY);
      syncPathNow(dirname(dir));
    }
    this.#parts.remover.remove(path);
    removeDatabaseFiles(path);
    const file =
      change.image === undefined ? path : imagePath(this.#parts.mainPath, change.image.name);
    const allowsChecksums = this.#parts.allowsChecksums();
    if (file !== path) adoptImage(file, change, allowsChecksums);
    else if (staging !== null) loadRows(staging.connection.database, path, change, allowsChecksums);
    if (nowMs !== undefined && !allowsChecksums) refuseChecksums(file);
    if (nowMs !== undefined && change.move !== undefined) requireEarlier(file, nowMs);
    // Closing the only connection moves everything into the file, and syncs it.
    this.#parts.connect(file, id).close();
    // The leader's entry may not be committed, so the image keeps its own name too.
    if (file !== path) linkSync(file, path);
    syncPathNow(dir);
    this.#databases.stamp(id);
    this.#databases.checksums.add(id);
    this.#databases.feeds.add(id);
  }

  /** Changes the catalog in the open transaction of the catalog. A new file must be on disk. */
  change({ change, id }: CatalogAction): void {
    const { catalog } = this.#parts;
    const { verb, name = "", staging } = change ?? {};
    this.#databases.written.add(name);
    this.isPublishing ||= change?.image !== undefined;
    if (staging !== undefined) catalog.remove(this.#forget(staging));
    if (verb === "drop") this.#parts.tokens.replaceAll(name, []);
    if (verb === "create") catalog.add(name, id, change?.identity);
    else if (verb === "drop") catalog.remove(this.#forget(name));
    else {
      keepAsideFiles(this.#parts.mainPath, this.#forget(name), id);
      catalog.replace(name, id);
    }
    if (name === MAIN) this.#databases.mainId = id;
  }

  /** Closes a file that the catalog is about to lose. @returns its id */
  #forget(name: string): number {
    const { id = 0 } = this.#parts.catalog.byName(name) ?? {};
    const open = this.#databases.all.get(id);
    if (open !== undefined) this.#databases.closeOne(open);
    this.#parts.commits.forget(id);
    this.#databases.quarantines.remove(id);
    this.#mayHaveUnlisted = true;
    return id;
  }

  /**
   * Durably deletes the images that have been published or abandoned. The catalog must have no open
   * transaction, and is synced first, since it could otherwise need them again.
   * @param applied the index of the catalog
   */
  removeImages(applied: LogIndex): void {
    const { mainPath, catalog, remover } = this.#parts;
    this.isPublishing = false;
    const images = obsoleteImages(mainPath, catalog, applied);
    if (images.length === 0) return;
    const wal = `${catalogPath(mainPath)}-wal`;
    for (const path of [wal, dirname(wal)]) syncPathNow(path);
    for (const image of images) remover.remove(image);
    syncPathNow(imagesDirectory(mainPath));
  }

  /**
   * Deletes the files that are not in the catalog. All commits of the catalog must be on disk, or
   * it might list them again.
   * @returns whether a database may have been dropped since the last call
   */
  removeUnlisted(): boolean {
    const dir = databasesDirectory(this.#parts.mainPath);
    if (!this.#mayHaveUnlisted || !existsSync(dir)) return false;
    this.#mayHaveUnlisted = false;
    const listed = new Set(this.#parts.catalog.ids());
    for (const name of readdirSync(dir)) {
      const id = /^(\d+)\.db(-\w+)*$/.exec(name)?.[1];
      if (id === undefined || listed.has(Number(id))) continue;
      this.#databases.closed.remove(name);
      this.#parts.remover.remove(join(dir, name));
    }
    return true;
  }
}
