/** Loadable extensions of SQLite. All nodes of a cluster use the same files (docs/decisions/extensions.md). */

/** An extension in a node's options. */
export interface ExtensionOptions {
  /** The library's file, as SQLite loads it: `.so`, `.dylib`. */
  readonly path: string;
  /** Expected SHA-256 of the file, hex. Default: not checked. */
  readonly sha256?: string;
  /** Entry point, a C function. Default: SQLite derives it from the file's name. */
  readonly entry?: string;
  /** Its functions give the same result for the same arguments everywhere. Default false: only reads may use them. */
  readonly deterministic?: boolean;
}

export interface Extension {
  /** The file's name without its suffix; unique on a node. */
  readonly name: string;
  /** Absolute; may differ between nodes. */
  readonly path: string;
  /** SHA-256 of the file, hex, lower case. */
  readonly sha256: string;
  /** Null: SQLite's default. */
  readonly entry: string | null;
  readonly deterministic: boolean;
}

/** An extension with the names that it defines, in lower case. */
export interface KnownExtension extends Extension {
  readonly functions: readonly string[];
  readonly collations: readonly string[];
  /** Modules of virtual tables, including table-valued functions. */
  readonly modules: readonly string[];
}
