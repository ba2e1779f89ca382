/**
 * The heap limits of a child process, so that a runaway query kills its own process before the host
 * runs out of memory.
 */

export const HEAP_LIMITS_MIB = { "--max-semi-space-size": 8, "--max-old-space-size": 1024 };
