/** The options of the state machine, which its parts share. */

import type { KnownExtension } from "../../../model/extension.ts";
import type { Limits } from "../../../model/limits.ts";
import type { AutoVacuum } from "../../../model/settings.ts";
import type { WriteTracker } from "../../shared/history/write-tracker.ts";
import type { JobWatch } from "../../shared/ipc/child-engines.ts";
import type { OpenLimit } from "../../shared/sqlite/open-files.ts";
import type { ReplicatedDatabaseParts } from "../database/replicated-database.ts";
import type { SessionLimits } from "../database/sessions.ts";
import type { LoadedProcedures } from "../procedure/procedure-module.ts";

export interface StateMachineOptions {
  /** The path of the link main.db, which locates all files (catalog.ts). */
  readonly path: string;
  readonly limits?: Limits;
  readonly sessionLimits?: SessionLimits;
  /**
   * This build's engine version. If it is set and differs from the cluster's version, requests are
   * rejected.
   */
  readonly engineVersion?: string | undefined;
  /**
   * A description of this build for use in restores. If set, it is logged with the first SQL after
   * each election.
   */
  readonly engine?: string | undefined;
  /** The auto-vacuum mode of a new file. It defaults to "none" and may differ between nodes. */
  readonly autoVacuum?: AutoVacuum;
  /**
   * Disk space that writes must leave free. It may differ between nodes. The default of 0 disables
   * the check.
   */
  readonly minFreeBytes?: number;
  /**
   * Maximum number of cached prepared statements. It defaults to 500 and may differ between nodes.
   */
  readonly preparedStatements?: number;
  /** Limits the named databases that stay open. By default, 256 do. It may differ between nodes. */
  readonly openLimit?: Partial<OpenLimit> | undefined;
  /** Extensions to load into the connection. None are loaded by default. */
  readonly extensions?: readonly KnownExtension[];
  /** Returns the procedures, which only a leader needs. There are none by default. */
  readonly procedures?: () => LoadedProcedures;
  /**
   * Whether the previous writer crashed. Opening main may be the cause, so that waits for the first
   * call to `quarantine`.
   */
  readonly isAfterCrash?: boolean;
  /** Whether side writers apply long entries. Otherwise the state machine applies them itself. */
  readonly lends?: boolean;
  /** Whether a roll-forward leaves out a database, which is then listed but gets no file. */
  readonly isSkipped?: ((id: number) => boolean) | undefined;
  /** The database whose writes a roll-forward records for an undo. */
  readonly tracked?: { readonly id: number; readonly tracker: WriteTracker } | undefined;
  /** `FileSeal.takeStamps`. Without it, the stamps are read from the files. */
  readonly takeStamps?: () => string | null;
  /** Called after the connection to main has been closed. */
  readonly mainClosed?: () => void;
  readonly applying?: ReplicatedDatabaseParts["applying"];
  /** Without this, jobs have no time limit and cannot be interrupted. */
  readonly watch?: JobWatch | undefined;
}
