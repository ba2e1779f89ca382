/** Imports the procedure module in a separate process, because importing it may crash or hang. */

import { existsSync } from "node:fs";
import { basename } from "node:path";
import { DEFAULT_LIMITS } from "../../model/limits.ts";
import type { Logger } from "../../ports/environment.ts";
import { messageOf } from "../../std/error-message.ts";
import { invariant } from "../../std/invariant.ts";
import { ChildChannel } from "../ipc/child-channel.ts";
import { EngineProcess } from "../ipc/child-process.ts";
import { type ChildArguments, decodeJson, encodeJson } from "../ipc/pipe-messages.ts";
import { importRecorded, type ProcedureCode, recordProcedures } from "./procedure-module.ts";

/** Time limit for importing the module, including process startup. */
const LOAD_MS_MAX = 10_000;
/** The only frame that the child sends, which contains a ProcedureCode. */
const DONE = 1;

/** Records an unread module or tries out recorded code. Returns the code, or the reason why it cannot be used. */
export function checkProcedures(procedures: ProcedureCode, logger: Logger): Promise<ProcedureCode> {
  return new Promise((resolve) => {
    const child = new EngineProcess({ logger, dir: "", runsProcedures: true });
    const overdue = `importing it took longer than ${LOAD_MS_MAX} ms`;
    const timer = setTimeout(() => child.kill(overdue), LOAD_MS_MAX);
    const unused = {
      dir: "",
      limits: DEFAULT_LIMITS,
      lockWaitMs: 0,
      walBytesMax: 0,
      extensions: [],
    };
    let code: ProcedureCode | null = null;
    child.start();
    child.become(
      { ...unused, role: "procedures", procedures },
      {
        frame: (_type, _id, payload) => {
          code = decodeJson<ProcedureCode>(payload);
        },
        exited: (reason) => {
          clearTimeout(timer);
          resolve(code ?? { kind: "missing", reason });
        },
      },
    );
  });
}

/** Runs the check in the child process, and never returns. */
export async function runProcedureCheck({ procedures }: ChildArguments): Promise<never> {
  invariant(procedures !== undefined, "the check has a module to import");
  const channel = new ChildChannel(() => undefined);
  channel.startWatchdog();
  const code = await importCode(procedures).catch(
    (error): ProcedureCode => ({ kind: "missing", reason: explain(error) }),
  );
  return channel.end(DONE, 0, encodeJson(code));
}

async function importCode(code: ProcedureCode): Promise<ProcedureCode> {
  if (code.kind === "missing") return code;
  if (code.kind === "unread") return recordProcedures(code.url);
  const procedures = await importRecorded(code);
  return typeof procedures === "string" ? { kind: "missing", reason: procedures } : code;
}

function explain(error: unknown): string {
  const message = `${error instanceof Error ? `${error.name}: ` : ""}${messageOf(error)}`;
  const source = /Cannot find module '(.*?\.[cm]?js)'/.exec(message)?.[1]?.replace(/js$/, "ts");
  if (source !== undefined && existsSync(source)) {
    return `${message}; Node needs the real file name, so write ${basename(source)}, or compile it to JavaScript`;
  }
  if (!/Unknown file extension "\.[cm]?ts"/.test(message)) return message;
  return `Node ${process.version} cannot load TypeScript; compile it to JavaScript, or use Node 22.18 or later`;
}
