/** Mutants that break the rules in docs/decisions/databases.md#one-log. */

import type { Mutant } from "./mutation.ts";

export const DATABASE_MUTANTS: readonly Mutant[] = [
  // 1. A write depends on one file and changes only that file.
  {
    guards: ["P39"],
    effect: "a write to a named database goes to main",
    function: "LeaderJobs.#databaseOf",
    change: { begin: "job = { ...job, writeOptions: undefined };" },
    killedBy: ["engine/writer/files/named-databases.slow: has its own tables and rows"],
  },
  {
    guards: ["P39"],
    effect: "a read of a named database goes to main",
    function: "DatabaseReaders.start",
    change: { begin: "database = MAIN;" },
    killedBy: ["engine/writer/files/named-databases.slow: has its own tables and rows"],
  },
  {
    guards: ["P39"],
    effect: "a named database does not store its sessions with its data",
    function: "ReplicatedDatabase.commit",
    change: { begin: "if (this.id !== undefined) this.connection.sessions.flush = () => {};" },
    killedBy: ["engine/writer/files/named-database-crashes.slow: a retry finds its result"],
  },

  // 2. The catalog commits last.
  {
    guards: ["P11"],
    effect: "a file is committed inside the chain of a large transaction",
    function: "ReplicatedDatabase.redo",
    change: { call: "indexBefore", becomes: "entry.index - 1" },
    killedBy: ["engine/writer/database/chain-joiner: a quarantine saves it"],
  },
  {
    guards: ["P11"],
    effect: "a chain continues after another entry has interrupted it",
    function: "Chain.advance",
    change: { begin: "this.#before = this.#raft.status().lastIndex - this.#count;" },
    killedBy: ["node/chain: starts again"],
  },
  {
    guards: ["P1"],
    effect: "the catalog commits before the databases",
    function: "StateMachine.#commit",
    change: { begin: "this.#files.catalog.commit(last);" },
    killedBy: ["engine/writer/files/named-database-crashes.slow: a writer that dies"],
  },
  {
    guards: ["P2"],
    effect: "a file that is ahead applies its entries again",
    function: "StateMachine.#applyEntry",
    change: {
      begin: `const own = decodeCommand(entry.payload), file = this.#files.databases.byId(own.database ?? 0);
        if (file) return file.apply(entry, own, own.action);`,
    },
    killedBy: ["engine/writer/files/named-database-crashes.slow: a writer that dies"],
  },

  // 3. The floor.
  {
    guards: ["P1"],
    effect: "the floor ignores the files that are not synced",
    function: "DatabaseCommits.floor",
    change: { begin: "return Number.POSITIVE_INFINITY;" },
    killedBy: ["engine/writer/files/named-database-crashes.slow: a recovery is completed"],
  },
  {
    guards: ["P1"],
    effect: "a file counts as synced although its WAL is not",
    function: "DatabaseCommits.#syncWal",
    change: { begin: "return true;" },
    killedBy: [
      "engine/writer/files/named-database-crashes.slow: is synced before the floor passes it",
    ],
  },
  {
    guards: ["P1"],
    effect: "an idle database holds the floor back",
    function: "DatabaseCommits.sync",
    change: { begin: "return false;" },
    killedBy: ["engine/writer/files/named-databases.slow: an idle database"],
  },

  // 4. A node completes its files before it starts.
  {
    guards: ["P1"],
    effect: "a file that has lost commits is not recovered",
    function: "PowerCutRecovery.recover",
    change: { begin: "return null;" },
    killedBy: ["engine/writer/files/named-database-crashes.slow: a recovery is completed"],
  },
  {
    guards: ["P1"],
    effect: "a file that has lost synced entries is written",
    function: "file-faults.ts requireIndex",
    change: { begin: "return;" },
    killedBy: ["engine/writer/files/named-databases.slow: is neither written"],
  },
  {
    guards: ["P1"],
    effect: "a file that has lost entries is read",
    function: "DatabaseReaders.#begin",
    change: { call: "readAppliedIndex", becomes: "Number.POSITIVE_INFINITY" },
    killedBy: ["engine/writer/files/named-databases.slow: is neither written"],
  },

  // 5. Ids are random, and a file is synced before the catalog lists it.
  {
    guards: ["P39"],
    effect: "a new database gets the id of a dropped one",
    function: "CatalogChanges.plan",
    change: { call: "readUIntLE", becomes: "0" },
    killedBy: ["engine/writer/files/named-database-crashes.slow: the id of a dropped one"],
  },
  {
    guards: ["P39"],
    effect: "a new database inherits the file of an entry that never committed",
    function: "CatalogChanges.#createFile",
    change: {
      begin:
        "if (existsSync(databasePath(this.#parts.mainPath, id))) return this.#databases.stamp(id);",
    },
    killedBy: ["engine/writer/files/named-database-crashes.slow: never committed"],
  },
  {
    guards: ["P1"],
    effect: "the catalog lists a file that is not on disk",
    function: "CatalogChanges.#createFile",
    change: { call: "syncPathNow" },
    killedBy: ["engine/writer/files/named-database-crashes.slow: as soon as the catalog lists it"],
  },
  {
    guards: ["P1"],
    effect: "a file is deleted before its drop is on disk",
    function: "StateMachine.checkpoint",
    change: { begin: "this.#files.changes.removeUnlisted();" },
    killedBy: [
      "engine/writer/files/named-databases.slow: deleted only after a complete checkpoint",
    ],
  },

  // Packs and loads.
  {
    guards: ["P42"],
    effect: "a restore starts from a pack that has later entries",
    function: "indexOfCopy",
    change: { begin: "return index;" },
    killedBy: ["archive/named-databases.slow"],
  },
  {
    guards: ["P42"],
    effect: "the receiver of a pack does not record its last entry",
    function: "finishReceiving",
    change: { call: "markOrigin" },
    killedBy: ["engine/writer/files/named-database-crashes.slow: balsa recover refuses"],
  },
  {
    guards: ["P42"],
    effect: "a loaded file keeps the sessions of the original",
    function: "load-database.ts adopt",
    change: { call: "dropOwnTables" },
    killedBy: ["engine/writer/files/named-database-crashes.slow: a restored database"],
  },
  {
    guards: ["P42"],
    effect: "the rows of a file are loaded whatever their digest",
    function: "loadRows",
    change: { call: "nextUploadDigest", becomes: "change.sha256" },
    killedBy: ["engine/shared/data-dir/packs: loading a file"],
  },

  // Tokens for one database.
  {
    guards: ["P41"],
    effect: "the writer does not check a token's database",
    function: "denialOf",
    change: { call: "outsideDatabase", becomes: "null" },
    killedBy: ["engine/writer/state-machine/database-tokens.slow: only in its own database"],
  },
  {
    guards: ["P41"],
    effect: "a reader does not check a token's database",
    function: "DatabaseReaders.start",
    change: { begin: "token = undefined;" },
    killedBy: ["engine/writer/state-machine/database-tokens.slow: does not reach a new database"],
  },
  {
    guards: ["P41"],
    effect: "a token outlives its database",
    function: "CatalogChanges.change",
    change: { call: "replaceAll" },
    killedBy: ["engine/writer/state-machine/database-tokens.slow: does not reach a new database"],
  },
  {
    guards: ["P41"],
    effect: "a node admits a token's request for any database",
    function: "Access.databaseDenial",
    change: { begin: "return null;" },
    killedBy: ["rpc/access: is denied every other database"],
  },
  {
    guards: ["P41"],
    effect: "a token for one database can call every method of its role",
    function: "Access.#enter",
    change: { call: "has", becomes: "true" },
    killedBy: ["rpc/access: although its role would allow"],
  },
  {
    guards: ["P41"],
    effect: "every HTTP handler admits a token for one database",
    function: "Access.http",
    change: { begin: "scope = 'database';" },
    killedBy: ["rpc/access: is admitted over HTTP only"],
  },

  // Files that travel beside the log (docs/decisions/databases.md#copies).
  {
    guards: ["P42"],
    effect: "an image is published although a minority has it",
    function: "checkImage",
    change: { begin: "configuration = null;" },
    killedBy: ["engine/writer/files/uploads.slow: only a minority has it"],
  },
  {
    guards: ["P42"],
    effect: "a node deletes an image that it receives before its staging database exists",
    function: "obsoleteImages",
    change: { begin: "applied = Number.POSITIVE_INFINITY;" },
    killedBy: ["engine/writer/files/uploads.slow: is kept until its staging database"],
  },
  {
    guards: ["P42"],
    effect: "a node that lacks an image serves an empty database",
    function: "CatalogChanges.#createFile",
    change: {
      begin: `if (change.image && !existsSync(imagePath(this.#parts.mainPath, change.image.name)))
        [change, staging] = [{ ...change, image: undefined }, null];`,
    },
    killedBy: ["engine/writer/files/uploads.slow: is quarantined on a node that lacks it"],
  },
  {
    guards: ["P42"],
    effect: "a power cut takes the publication of an image that has been deleted",
    function: "CatalogChanges.removeImages",
    change: { call: "syncPathNow" },
    killedBy: ["engine/writer/files/uploads.slow: gets no write before"],
  },
  {
    guards: ["P42"],
    effect: "a node publishes an image again after later writes have changed it",
    function: "WriterFiles.commit",
    change: { call: "removeImages", becomes: "this.changes.isPublishing = false" },
    killedBy: ["engine/writer/files/uploads.slow: is not published a second time"],
  },
  {
    guards: ["P42"],
    effect: "writes count as archived although the image of their database is not",
    function: "findLostImage",
    change: { begin: "return null;" },
    killedBy: ["archive/images.slow: count as archived only after"],
  },
  {
    guards: ["P42"],
    effect: "the archive loses an image that is about to be published",
    function: "removeUnusedImages",
    change: { call: "includes", becomes: "false" },
    killedBy: ["archive/images.slow: removal of abandoned images"],
  },
  {
    guards: ["P42"],
    effect: "the last node that has a copied database is removed",
    function: "Membership.#hasImages",
    change: { begin: "return true;" },
    killedBy: ["node/membership: a node that has a copied database is not removed"],
  },
];
