/**
 * The byte that represents each kind of log entry in the log, the archive and the writer's pipe.
 * Never change a value.
 */

export const KIND_CODES = { command: 1, noop: 2, configuration: 3 } as const;
export const KINDS_BY_CODE = [undefined, "command", "noop", "configuration"] as const;
