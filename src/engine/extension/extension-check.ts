/** Test-loads extensions in a separate process when a node starts, because they may crash or hang. */

import { BalsaError } from "../../model/errors.ts";
import type { Extension, KnownExtension } from "../../model/extension.ts";
import { DEFAULT_LIMITS } from "../../model/limits.ts";
import type { Logger } from "../../ports/environment.ts";
import { messageOf } from "../../std/error-message.ts";
import { ChildChannel } from "../ipc/child-channel.ts";
import { EngineProcess } from "../ipc/child-process.ts";
import { type ChildArguments, decodeJson, decodeText, encodeJson } from "../ipc/pipe-messages.ts";
import { learnNames } from "./extension-names.ts";

/** Messages from the child to the node. It sends `loading` with each extension's name, and then `done` or `fault`. */
const FROM_CHECK = { loading: 1, done: 2, fault: 3 } as const;
/** Time limit for loading one extension, including process startup. */
const LOAD_MS_MAX = 10_000;

export interface ExtensionCheckParts {
  readonly logger: Logger;
  /** Time limit for loading one extension, in milliseconds. Defaults to 10,000. */
  readonly loadMsMax?: number;
  /** Overrides the command that starts the child process in tests. */
  readonly command?: readonly string[];
}

/** @throws BalsaError INVALID_ARGUMENT if an extension cannot be used */
export async function checkExtensions(
  extensions: readonly Extension[],
  parts: ExtensionCheckParts,
): Promise<readonly KnownExtension[]> {
  if (extensions.length === 0) return [];
  const known = await inspectInChild(extensions, parts);
  checkDistinctNames(known);
  for (const { name, path, sha256, deterministic, functions, collations, modules } of known) {
    const facts = { extension: name, path, sha256, deterministic, functions, collations, modules };
    parts.logger.info(facts, "extension loaded");
  }
  return known;
}

/** @throws BalsaError INVALID_ARGUMENT if two extensions define the same name, because one would silently override the other */
export function checkDistinctNames(known: readonly KnownExtension[]): void {
  for (const kind of ["functions", "collations", "modules"] as const) {
    const owners = new Map<string, string>();
    for (const { name, [kind]: names } of known) {
      for (const one of names) {
        const other = owners.get(one);
        if (other !== undefined) {
          const what = `${other} and ${name} both define a ${kind.slice(0, -1)} named ${one}`;
          throw new BalsaError("INVALID_ARGUMENT", `extensions: ${what}; use only one of them`);
        }
        owners.set(one, name);
      }
    }
  }
}

function inspectInChild(
  extensions: readonly Extension[],
  { logger, loadMsMax = LOAD_MS_MAX, command }: ExtensionCheckParts,
): Promise<readonly KnownExtension[]> {
  return new Promise((resolve, reject) => {
    const child = new EngineProcess({ logger, dir: "", command });
    let loading = "";
    let known: readonly KnownExtension[] | null = null;
    let fault: string | null = null;
    const timer = setTimeout(() => child.kill(`it took longer than ${loadMsMax} ms`), loadMsMax);
    const given: ChildArguments = {
      role: "extensions",
      dir: "",
      limits: DEFAULT_LIMITS,
      lockWaitMs: 0,
      walBytesMax: 0,
      extensions: extensions.map((one) => ({ ...one, functions: [], collations: [], modules: [] })),
    };
    child.start();
    child.become(given, {
      frame: (type, _id, payload) => {
        timer.refresh();
        if (type === FROM_CHECK.loading) loading = decodeText(payload);
        else if (type === FROM_CHECK.done) known = decodeJson(payload) as KnownExtension[];
        else fault = decodeText(payload);
      },
      exited: (reason) => {
        clearTimeout(timer);
        if (known !== null) return resolve(known);
        const message = fault ?? `extension ${loading} cannot be used: ${reason}`;
        reject(new BalsaError("INVALID_ARGUMENT", message));
      },
    });
  });
}

/** Runs the check in the child process, and never returns. */
export function runExtensionCheck({ extensions }: ChildArguments): never {
  const channel = new ChildChannel(() => undefined);
  try {
    channel.startWatchdog();
    const known = extensions.map((extension) => {
      channel.send(FROM_CHECK.loading, 0, Buffer.from(extension.name));
      channel.flush();
      return learnNames(extension);
    });
    return channel.end(FROM_CHECK.done, 0, encodeJson(known));
  } catch (error) {
    return channel.end(FROM_CHECK.fault, 0, Buffer.from(messageOf(error)));
  }
}
