/**
 * Runs the role of a child process. All modules are loaded before the role is assigned, so that a
 * spare starts quickly.
 */

import { join } from "node:path";
import { BalsaError } from "../model/errors.ts";
import { replacedSqliteText } from "../model/settings.ts";
import { invariant, unreachable } from "../std/invariant.ts";
import { DatabaseReaders } from "./reader/database-readers.ts";
import { runReader } from "./reader/reader-main.ts";
import { FileSeal } from "./shared/data-dir/clean-shutdown-seal.ts";
import { takeSideWriterLock, takeWriterLock } from "./shared/data-dir/writer-lock.ts";
import { awaitRole } from "./shared/ipc/child-role.ts";
import { NO_PROCEDURES } from "./shared/ipc/procedure-code.ts";
import { fileLimits } from "./shared/sqlite/file-limits.ts";
import { localTime } from "./shared/sqlite/local-time.ts";
import { ownEngineVersion } from "./shared/tables/cluster-settings.ts";
import { runFileWorker } from "./worker/file-worker-main.ts";
import { WalCopier } from "./writer/checkpointer-client.ts";
import { importRecorded, type LoadedProcedures } from "./writer/procedure/procedure-module.ts";
import { SideWriter } from "./writer/state-machine/side-writer.ts";
import { StateMachine } from "./writer/state-machine/state-machine.ts";
import { runWriter, type Seal } from "./writer/writer-main.ts";

// The umask determines the permissions of new database files and SQLite's temporary files.
process.umask(0o077);
localTime.servesOthers = true;
const given = awaitRole();
const path = join(given.dir, "main.db");

/** A package manager may have replaced SQLite since the node started and announced its version. */
function checkSameSqlite(): void {
  const own = ownEngineVersion();
  const replaced = replacedSqliteText(own, given.engineVersion ?? own);
  if (replaced !== null) throw new BalsaError("UNAVAILABLE", `${replaced}. Then restart the node`);
}

const { procedures: code, loan } = given;
let procedures: LoadedProcedures = code?.kind === "missing" ? code.reason : NO_PROCEDURES;

async function loadProcedures(): Promise<string | null> {
  if (code?.kind !== "recorded") return null;
  const loaded = await importRecorded(code);
  const isFailed = typeof loaded === "string";
  procedures = isFailed ? `the leader cannot load its procedures: ${loaded}` : loaded;
  return isFailed ? loaded : null;
}

/** Only the writer seals the catalog. */
const NO_SEAL: Seal = {
  break: () => ({ kind: "unsealed" }),
  opened() {},
  checkSameFile() {},
  note() {},
  close(engine) {
    engine.shutDown();
    engine.close();
    return null;
  },
};

switch (given.role) {
  case "writer": {
    const seal = new FileSeal(path);
    let copier: WalCopier | undefined;
    await runWriter(given, {
      loadProcedures: code && loadProcedures,
      takeLock: (onSlow) => {
        // This is the first step whose error reaches the node.
        checkSameSqlite();
        fileLimits.install(given);
        return takeWriterLock(given.dir, given.lockWaitMs, onSlow);
      },
      open: (applying, watch) =>
        new StateMachine({
          ...given,
          applying,
          watch,
          openLimit: given.openLimits?.writer,
          path,
          lends: true,
          procedures: () => procedures,
          takeStamps: () => seal.takeStamps(),
          mainClosed: () => copier?.release(),
        }),
      seal,
      copier: (engine) => {
        const checkSameFiles = (): boolean => {
          engine.detectChange();
          return engine.walSize().all > 0;
        };
        copier = new WalCopier({ path: () => engine.mainFile ?? path, checkSameFiles });
        return copier;
      },
    });
    break;
  }
  case "side-writer":
    invariant(loan !== undefined, "a side writer has a loan");
    await runWriter(given, {
      loadProcedures: code && loadProcedures,
      takeLock: () => {
        checkSameSqlite();
        fileLimits.install(given);
        return takeSideWriterLock(given.dir, given.lockWaitMs);
      },
      open: (applying, watch) =>
        new SideWriter({ ...given, applying, watch, path, procedures: () => procedures }, loan),
      seal: NO_SEAL,
    });
    break;
  case "reader":
    runReader(() => {
      fileLimits.install(given);
      return new DatabaseReaders({ ...given, path, openLimit: given.openLimits?.reader });
    }, given.measuresStatements);
    break;
  case "file-worker":
    await runFileWorker(given);
    break;
  default:
    unreachable(given.role);
}
