/**
 * Module loader hooks that record how ES modules were loaded, or load that recording instead of the
 * files.
 * Node runs them on a separate thread.
 */

import { readFileSync } from "node:fs";
import type { LoadHook, ResolveHook } from "node:module";
import type { MessagePort } from "node:worker_threads";
import type { HookResult, ModuleRecording } from "../../shared/ipc/procedure-code.ts";

export type HooksData =
  | { readonly kind: "record"; readonly port: MessagePort }
  | { readonly kind: "load"; readonly recording: ModuleRecording };

let port: MessagePort | null = null;
let recorded = new Map<string, HookResult>();

export function initialize(data: HooksData): void {
  if (data.kind === "record") port = data.port;
  else recorded = new Map(data.recording);
}

export const resolve: ResolveHook = (specifier, context, next) => {
  return remember(`${specifier} from ${context.parentURL}`, async () => {
    const { url, format } = await next(specifier, context);
    return { url, format };
  });
};

export const load: LoadHook = (url, context, next) => {
  if (!url.startsWith("file:")) return next(url, context);
  return remember(url, async () => {
    const { format, source } = await next(url, context);
    // Given the source of a CommonJS file, Node would replace its `require` with an incomplete
    // imitation.
    if (format?.startsWith("commonjs")) return { format: "commonjs" };
    const text = source ?? readFileSync(new URL(url));
    return { format, source: typeof text === "string" ? text : new TextDecoder().decode(text) };
  });
};

async function remember<Output>(key: string, compute: () => Promise<HookResult>): Promise<Output> {
  let result = recorded.get(key);
  if (result === undefined) {
    if (port === null) throw new Error(`cannot import ${key}, which was not imported at startup`);
    result = await compute();
    port.postMessage([key, result]);
  }
  return { ...result, shortCircuit: true } as Output;
}
