/**
 * Loadable SQLite extensions. All nodes of a cluster use the same files
 * (docs/decisions/execution.md#extensions).
 */

/** An extension in a node's options. */
export interface ExtensionOptions {
  /** The path of the shared library (`.so` or `.dylib`). */
  readonly path: string;
  /** The expected hex SHA-256 of the file. By default, the hash is not checked. */
  readonly sha256?: string;
  /** The name of the C entry point. By default, SQLite derives it from the file name. */
  readonly entry?: string;
  /**
   * Whether the extension's functions are deterministic across nodes. If they are not, they can
   * only be used in reads.
   */
  readonly deterministic?: boolean;
}

export interface Extension {
  /** The file name without its suffix, which must be unique on a node. */
  readonly name: string;
  /** The absolute path, which may differ between nodes. */
  readonly path: string;
  /** The SHA-256 of the file in lowercase hex. */
  readonly sha256: string;
  /** The entry point, or null for SQLite's default. */
  readonly entry: string | null;
  readonly deterministic: boolean;
}

/** An extension together with the lowercase names that it defines. */
export interface KnownExtension extends Extension {
  readonly functions: readonly string[];
  readonly collations: readonly string[];
  /** Virtual table modules, including table-valued functions. */
  readonly modules: readonly string[];
}

/** Formats an extension in the syntax of `--extension`. */
export function formatExtension(extension: ExtensionOptions | Extension): string {
  const { path, sha256, entry, deterministic } = extension;
  const words = deterministic === true ? ["deterministic"] : [];
  if (sha256 !== undefined) words.push(`sha256=${sha256}`);
  if (entry != null) words.push(`entry=${entry}`);
  return words.length === 0 ? path : `${path}#${words.join(",")}`;
}
