/**
 * A preload that runs `balsa serve` with an injected fault. It replaces the built program, whose
 * classes cannot be reached.
 */

import { FAULT_VARIABLE, type InjectedFault, injectFault } from "./injected-faults.ts";

injectFault(process.env[FAULT_VARIABLE] as InjectedFault);
await import("../../../src/cli/program-main.ts");
// The program exits by itself, and the built one must never start.
await new Promise(() => {});
