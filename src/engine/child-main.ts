/** Entry point of every child process. */

import { setFlagsFromString } from "node:v8";
import { HEAP_LIMITS_MIB } from "./shared/ipc/heap-limits.ts";

// Node 20 uses its precompiled built-in modules only while these flags have their defaults. The
// heap keeps its limits.
for (const flag of Object.keys(HEAP_LIMITS_MIB)) setFlagsFromString(`${flag}=0`);
await import("./child-roles.ts");
