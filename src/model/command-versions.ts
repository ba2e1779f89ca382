/** The values of `Command.version` that nodes compare. See "Required fields" in CONTRIBUTING.md. */

/** The highest version that this build can apply. */
export const COMMAND_VERSION_MAX = 10;
/** The lowest version that a peer must be able to apply, which is that of release 0.4.0. */
export const COMMAND_VERSION_OF_PEERS = 9;
/** The version of a setting with `isDated`. */
export const COMMAND_VERSION_DATED = 8;
/** The version of a catalog change with an image. */
export const COMMAND_VERSION_IMAGE = 9;
/** The version of the nodes that update page checksums. No entry has it. */
export const COMMAND_VERSION_CHECKSUMS = 10;
