/**
 * Loads the procedure module in a child process.
 *
 * When a node starts, a separate process imports the module and records its code. Writers load the
 * recorded ES modules, and refuse to run if a file that is loaded with `require` has changed
 * (docs/decisions/writes.md#procedures).
 */

import { existsSync, writeSync } from "node:fs";
import { register, syncBuiltinESMExports } from "node:module";
import { basename } from "node:path";
import { fileURLToPath } from "node:url";
import { MessageChannel, receiveMessageOnPort } from "node:worker_threads";
import { type Failure, failure } from "../../../model/errors.ts";
import { isReservedName } from "../../../model/procedure.ts";
import { messageOf } from "../../../std/error-message.ts";
import { packageFile } from "../../../std/package-files.ts";
import type {
  ModuleRecording,
  ProcedureCode,
  RecordedCode,
} from "../../shared/ipc/procedure-code.ts";
import type { HooksData } from "./module-hooks.ts";
import {
  activeRun,
  deferInRunningCall,
  detectAsynchronousWork,
  type ProcedureFunction,
  refuseRunningCall,
} from "./procedure-run.ts";
import { guardRequired, recordRequired } from "./required-files.ts";

/** The procedures by name, or the reason why there are none. */
export type LoadedProcedures = ReadonlyMap<string, ProcedureFunction> | string;

const NAME_SHOWN_MAX = 200;

export function findProcedure(
  procedures: LoadedProcedures,
  name: string,
): ProcedureFunction | Failure {
  const found = typeof procedures === "string" ? undefined : procedures.get(name);
  if (found !== undefined) return found;
  const reason =
    typeof procedures === "string" ? procedures : "the leader's module exports no such function";
  const procedure = name.slice(0, NAME_SHOWN_MAX);
  const message = `cannot call ${procedure}: ${reason}`;
  return failure("NO_SUCH_PROCEDURE", message, "not-applied", { procedure });
}

/** The job of `checkProcedures`. A process can run it only once. */
export async function tryProcedures(code: ProcedureCode): Promise<ProcedureCode> {
  if (code.kind === "missing") return code;
  try {
    if (code.kind === "unread") return await recordProcedures(code.url);
    const procedures = await importRecorded(code);
    return typeof procedures === "string" ? { kind: "missing", reason: procedures } : code;
  } catch (error) {
    return { kind: "missing", reason: explain(error) };
  }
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

/** Imports the module from disk. @throws whatever the module throws */
async function recordProcedures(url: string): Promise<RecordedCode> {
  const finish = recordRequired();
  const { port1, port2: port } = new MessageChannel();
  await importProcedures(url, { kind: "record", port });
  const recording: ModuleRecording[number][] = [];
  for (let next = receiveMessageOnPort(port1); next; next = receiveMessageOnPort(port1)) {
    recording.push(next.message);
  }
  const modules = recording.filter(([, { source }]) => source !== undefined);
  const required = finish(modules.map(([file]) => fileURLToPath(file)));
  return { kind: "recorded", url, recording, required };
}

/**
 * Imports the recorded code. A process can do this only once, because Node caches failed imports
 * too.
 */
export async function importRecorded(code: RecordedCode): Promise<LoadedProcedures> {
  let isImporting = true;
  let difference: string | null = null;
  const reject = (problem: string): never => {
    difference ??= problem;
    activeRun()?.abandon(`cannot load its code: ${problem}`);
    throw new Error(problem);
  };
  try {
    guardRequired(code.required, () => isImporting || activeRun() !== null, reject);
    const procedures = await importProcedures(code.url, { ...code, kind: "load" });
    detectAsynchronousWork();
    // The module may have caught the error.
    return difference ?? procedures;
  } catch (error) {
    return difference ?? messageOf(error);
  } finally {
    isImporting = false;
  }
}

async function importProcedures(url: string, data: HooksData): Promise<LoadedProcedures> {
  adaptProcess();
  const transferList = data.kind === "record" ? [data.port] : [];
  register(packageFile("dist/engine/writer/procedure/module-hooks.js"), { data, transferList });
  // Importing the module directly would call an exported `then`.
  const wrapper = `export * as exported from ${JSON.stringify(url)}`;
  const { exported } = await import(`data:text/javascript,${encodeURIComponent(wrapper)}`);
  // Node finds only some of a CommonJS module's exports by name. The default export has all of
  // them.
  const isCommonJs = Object.keys(exported).every(
    (name) =>
      name === "default" ||
      name === "module.exports" ||
      exported[name] === exported.default?.[name],
  );
  const procedures = new Map<string, ProcedureFunction>();
  for (const [name, value] of Object.entries({
    ...(isCommonJs && exported.default),
    ...exported,
  })) {
    if (typeof value !== "function") continue;
    if (isReservedName(name)) throw new Error(`a procedure cannot be named ${name}; rename it`);
    procedures.set(name, value as ProcedureFunction);
  }
  if (procedures.size === 0) throw new Error("the module exports no functions");
  return procedures;
}

/** Replaces the parts of `process` that depend on the event loop. */
function adaptProcess(): void {
  // A real exit would wait forever for the watchdog thread.
  process.exit = () => {
    refuseRunningCall("called process.exit(); throw an error instead");
    throw new Error("process.exit() is not allowed in procedures");
  };
  const { nextTick } = process;
  const { queueMicrotask } = globalThis;
  process.nextTick = (callback, ...args) => {
    if (!deferInRunningCall(() => callback(...args))) nextTick(callback, ...args);
  };
  globalThis.queueMicrotask = (callback) => {
    if (!deferInRunningCall(callback)) queueMicrotask(callback);
  };
  syncBuiltinESMExports();
  // The node logs what its children write to standard error.
  const write = (chunk: string | Uint8Array): boolean => {
    try {
      writeSync(2, Buffer.from(chunk));
    } catch {
      // Losing a log line is better than failing the call.
    }
    return true;
  };
  process.stdout.write = write;
  process.stderr.write = write;
}
