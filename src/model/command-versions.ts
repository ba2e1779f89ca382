/** The values of `Command.version` that nodes compare. See "Required fields" in CONTRIBUTING.md. */

/** The highest version that this build can apply. */
export const COMMAND_VERSION_MAX = 9;
/** The version of a setting with `isDated`. */
export const COMMAND_VERSION_DATED = 8;
/** The first version of the nodes that know the setting `auto_analyze`. */
export const COMMAND_VERSION_AUTO_ANALYZE = 8;
/** The first version of the nodes that read incremental base copies and their Brotli pieces. */
export const COMMAND_VERSION_INCREMENTAL_COPIES = 8;
/** The version of a catalog change with an image. */
export const COMMAND_VERSION_IMAGE = 9;
