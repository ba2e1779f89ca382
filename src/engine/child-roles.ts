/** Runs the role of a child process. All modules are loaded before the role is assigned, so that a spare starts quickly. */

import { join } from "node:path";
import { unreachable } from "../std/invariant.ts";
import { FileSeal } from "./data-dir/clean-shutdown-seal.ts";
import { takeWriterLock } from "./data-dir/writer-lock.ts";
import { runFileWorker } from "./file-worker/file-worker-main.ts";
import { fileLimits } from "./hooks/file-limits.ts";
import { awaitRole } from "./ipc/child-role.ts";
import { NO_PROCEDURES } from "./ipc/procedure-code.ts";
import { importRecorded, type LoadedProcedures } from "./procedure/procedure-module.ts";
import { DatabaseReaders } from "./query/database-readers.ts";
import { runReader } from "./reader/reader-main.ts";
import { StateMachine } from "./state-machine/state-machine.ts";
import { WalCopier } from "./writer/checkpointer-client.ts";
import { runWriter } from "./writer/writer-main.ts";

// The umask determines the permissions of new database files and SQLite's temporary files.
process.umask(0o077);
const given = awaitRole();
const path = join(given.dir, "main.db");
switch (given.role) {
  case "writer": {
    const seal = new FileSeal(path);
    const { procedures: code } = given;
    let procedures: LoadedProcedures = code?.kind === "missing" ? code.reason : NO_PROCEDURES;
    const loadProcedures = async () => {
      if (code?.kind !== "recorded") return null;
      const loaded = await importRecorded(code);
      const isFailed = typeof loaded === "string";
      procedures = isFailed ? `the leader cannot load its procedures: ${loaded}` : loaded;
      return isFailed ? loaded : null;
    };
    let copier: WalCopier | undefined;
    await runWriter(given, {
      loadProcedures: code && loadProcedures,
      takeLock: (onSlow) => {
        // This is the first step whose error reaches the node.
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
  case "reader":
    runReader(() => {
      fileLimits.install(given);
      return new DatabaseReaders({ ...given, path, openLimit: given.openLimits?.reader });
    });
    break;
  case "file-worker":
    await runFileWorker(given);
    break;
  default:
    unreachable(given.role);
}
