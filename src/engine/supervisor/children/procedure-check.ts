/** Imports the procedure module in a separate process, because importing it may crash or hang. */

import type { Logger } from "../../../ports/environment.ts";
import { messageOf } from "../../../std/error-message.ts";
import type { ProcedureCode } from "../../shared/ipc/procedure-code.ts";
import { withFileWorker } from "./file-worker-client.ts";

/** Time limit for importing the module, including process startup. */
const budget = { runMsMax: 10_000 };

/**
 * Records an unread module or tries out recorded code. Returns the code, or the reason why it
 * cannot be used.
 */
export function checkProcedures(code: ProcedureCode, logger?: Logger): Promise<ProcedureCode> {
  const options = { dir: "", extensions: [], logger, budget, runsProcedures: true };
  return withFileWorker(options, (worker) => worker.run("tryProcedures", code)).catch(
    (error: unknown) => ({ kind: "missing", reason: `importing it failed: ${messageOf(error)}` }),
  );
}
