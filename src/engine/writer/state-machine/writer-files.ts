/**
 * Opens the catalog, and connects the parts that manage the files of the databases that it lists.
 */

import { existsSync, mkdirSync } from "node:fs";
import { dirname } from "node:path";
import { isMainId, MAIN_ID } from "../../../model/databases.ts";
import { DEFAULT_LIMITS } from "../../../model/limits.ts";
import type { Configuration, EntryId } from "../../../raft/entry.ts";
import { PRIVATE_DIRECTORY, syncPathNow } from "../../../std/files.ts";
import { changedSince } from "../../shared/data-dir/file-stamps.ts";
import { linkMain } from "../../shared/data-dir/main-link.ts";
import { CatalogDamaged, WalDamaged } from "../../shared/sqlite/engine-fault.ts";
import {
  Catalog,
  catalogPath,
  databasePath,
  databasesDirectory,
} from "../../shared/tables/catalog.ts";
import type { StoredMeta } from "../../shared/tables/meta-table.ts";
import { MoveTable } from "../../shared/tables/move-table.ts";
import {
  type LeaderParts,
  ReplicatedDatabase,
  type ReplicatedDatabaseParts,
} from "../database/replicated-database.ts";
import { DEFAULT_SESSION_LIMITS } from "../database/sessions.ts";
import type { WriterConnectionOptions } from "../database/writer-connection.ts";
import { DatabaseCommits } from "../files/database-commits.ts";
import { FileMonitor } from "../files/file-monitor.ts";
import { FileRemover } from "../files/file-remover.ts";
import { OpenDatabases, type OpenDatabasesParts } from "../files/open-databases.ts";
import { PowerCutRecovery } from "../files/power-cut-recovery.ts";
import { Reinstatement } from "../files/reinstatement.ts";
import { CatalogChanges } from "./catalog-changes.ts";
import { Ownership } from "./ownership.ts";
import type { StateMachineOptions } from "./state-machine-options.ts";

/** What the files need from the state machine. */
export interface WriterFilesParts
  extends Pick<OpenDatabasesParts, "lastIndexAtStart" | "trace" | "lent">,
    Pick<WriterConnectionOptions, "spaceLimit"> {
  readonly leader: LeaderParts;
  /** Returns the callback for a new connection. */
  applying(): ReplicatedDatabaseParts["applying"];
  configuration(): Configuration | null;
  /** See `Engine.allowChecksums`. */
  allowsChecksums(): boolean;
}

/** All connections of a writer. The state machine replaces the whole object to undo an entry. */
export class WriterFiles {
  readonly catalog: ReplicatedDatabase;
  /** The committed state of the catalog when it was opened. */
  readonly stored: StoredMeta;
  readonly databases: OpenDatabases;
  readonly commits: DatabaseCommits;
  readonly recovery: PowerCutRecovery;
  readonly monitor: FileMonitor;
  readonly changes: CatalogChanges;
  readonly ownership: Ownership;
  readonly reinstatement: Reinstatement;
  readonly #list: Catalog;
  readonly #remover = new FileRemover();
  readonly #options: StateMachineOptions;
  readonly #parts: WriterFilesParts;
  /** The id of main in the catalog's last commit. */
  #committedMainId: number;

  constructor(options: StateMachineOptions, parts: WriterFilesParts) {
    this.#options = options;
    this.#parts = parts;
    this.catalog = this.#connectCatalog();
    this.stored = this.catalog.load();
    const { meta, database, space } = this.catalog.connection;
    meta.claim(database);
    const { path: mainPath, openLimit, mainClosed, extensions = [] } = options;
    const { lastIndexAtStart, trace, lent } = parts;
    const { tokens } = this.catalog;
    const [catalog, moves] = [new Catalog(database), new MoveTable(database)];
    this.#list = catalog;
    const dir = databasesDirectory(mainPath);
    const begin = () => this.catalog.begin();
    const connect = (path: string, id: number) => this.#connect(path, id);
    const sealed = options.takeStamps?.() ?? null;

    const databases = new OpenDatabases(
      {
        mainPath,
        catalog,
        lent,
        moves,
        space,
        openLimit,
        connect,
        begin,
        mainClosed,
        lastIndexAtStart,
        trace,
      },
      sealed,
    );
    this.databases = databases;
    this.monitor = new FileMonitor(databases, catalog);
    if (sealed !== null) this.monitor.quarantineChanged(changedSince(dir, sealed));
    const rewound = (id: number) => this.commits.forget(id);
    this.recovery = new PowerCutRecovery({ catalog, databases, begin, rewound });
    const commits = new DatabaseCommits({ dir, catalog, databases, recovery: this.recovery });
    this.commits = commits;
    const changes = new CatalogChanges({
      mainPath,
      catalog,
      tokens,
      space,
      connect,
      databases,
      commits,
      remover: this.#remover,
      isSkipped: options.isSkipped,
      configuration: parts.configuration,
      allowsChecksums: parts.allowsChecksums,
    });
    this.changes = changes;
    this.ownership = new Ownership({ catalog, moves, tokens, databases, changes });
    this.reinstatement = new Reinstatement({
      mainPath,
      extensions,
      catalog,
      databases,
      commits,
      begin,
    });
    // An earlier writer may have died just after it had published an image.
    changes.removeImages(this.catalog.applied.index);
    this.#committedMainId = databases.mainId;
    this.#linkMain();
  }

  /**
   * Commits the catalog last, so that no file lacks an entry up to its index unless the power
   * fails.
   */
  commit(last: EntryId, timeMs: number): void {
    const { catalog, databases } = this;
    catalog.begin();
    this.commits.commit(last, catalog.applied.index);
    catalog.timeMs = timeMs;
    catalog.commit(last);
    if (databases.lent.size > 0) databases.lent.removeUnlisted(this.#list);
    if (this.changes.isPublishing) this.changes.removeImages(last.index);
    if (this.#committedMainId === databases.mainId) return;
    this.#committedMainId = databases.mainId;
    this.#linkMain();
    databases.openMain();
  }

  /** Continues the loans of an earlier writer. Call it before any database is opened. */
  inheritLoans(): void {
    const { catalog, databases } = this;
    databases.lent.inherit(this.#list, catalog.applied);
    for (const id of databases.lent.ids)
      if (databases.quarantines.has(id)) databases.lent.remove(id);
      else databases.discard(id);
  }

  /** Marks a database as untrusted, in the open transaction of the catalog. */
  distrust(id = 0): void {
    this.catalog.begin();
    this.ownership.distrust(id);
  }

  /** @throws FileChanged if another program has written to the catalog */
  detectChange(): void {
    this.catalog.detectChange();
    this.monitor.detectChange();
    this.#remover.tick();
    this.#linkMain();
  }

  #linkMain(): void {
    if (linkMain(this.#options.path, this.#committedMainId)) this.databases.quarantines.listAgain();
  }

  /**
   * Rolls back, closes and syncs the databases, so that the next start has nothing to check.
   * @returns false if a reader keeps the catalog's WAL from being emptied
   */
  shutDown(): boolean {
    const { database, wal, space } = this.catalog.connection;
    this.catalog.rollback();
    this.monitor.checkAll();
    this.commits.sync(Number.POSITIVE_INFINITY);
    this.databases.close();
    const record = database.transaction(() => {
      this.commits.recordSynced();
      this.databases.quarantines.save();
    });
    if (space.isAmple()) record();
    return wal.empty();
  }

  close(): void {
    this.databases.close();
    this.catalog.close();
    this.#remover.close();
  }

  #connectionOptions(path: string, isResident = false): WriterConnectionOptions {
    const { limits = DEFAULT_LIMITS, sessionLimits = DEFAULT_SESSION_LIMITS } = this.#options;
    const { spaceLimit } = this.#parts;
    const mainPath = this.#options.path;
    const isUpgraded = this.#parts.allowsChecksums;
    const file = { path, mainPath, isResident, addsChecksums: isUpgraded(), isUpgraded };
    return { ...this.#options, ...file, limits, sessionLimits, spaceLimit };
  }

  #connect(path: string, id: number): ReplicatedDatabase {
    const applying = this.#parts.applying();
    const parts = { leader: this.#parts.leader, id, applying };
    const file = new ReplicatedDatabase(this.#connectionOptions(path, isMainId(id)), parts);
    const { tracked } = this.#options;
    if (tracked?.id !== id) return file;
    tracked.tracker.attach(file.connection.database);
    file.connection.requests.tracker = tracked.tracker;
    return file;
  }

  #connectCatalog(): ReplicatedDatabase {
    const mainPath = this.#options.path;
    const path = catalogPath(mainPath);
    if (!existsSync(dirname(path))) mkdirSync(dirname(path), PRIVATE_DIRECTORY);
    const options = {
      ...this.#connectionOptions(path),
      extensions: [],
      autoVacuum: "none",
    } as const;
    let file: ReplicatedDatabase;
    try {
      file = new ReplicatedDatabase(options, {
        leader: this.#parts.leader,
        named: () => this.ownership,
      });
    } catch (error) {
      throw error instanceof WalDamaged ? new CatalogDamaged(error.message) : error;
    }
    const catalog = new Catalog(file.connection.database);
    if (catalog.exists) return file;
    mkdirSync(databasesDirectory(mainPath), { recursive: true, mode: PRIVATE_DIRECTORY });
    // Closing the only connection moves everything into the file, and syncs it.
    this.#connect(databasePath(mainPath, MAIN_ID), MAIN_ID).close();
    for (const dir of [databasesDirectory(mainPath), dirname(mainPath)]) syncPathNow(dir);
    catalog.create();
    return file;
  }
}
