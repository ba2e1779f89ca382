/** The options of `openNode` and their validation. */

import { types } from "node:util";
import * as v from "valibot";
import type { ExtensionOptions } from "../model/extension.ts";
import { BOOLEAN, oneOf, parseStrictOptions, STRING, withMessage } from "../model/validation.ts";
import { NODE_OPTIONS } from "../node/config.ts";
import { LOG_LEVELS } from "../server/logging/log-line.ts";
import type { LogLevel } from "../server/logging/logger.ts";
import type { ArchivingNodeOptions } from "../server/open-node.ts";
import type { OwnTlsOptions } from "../tls/credentials.ts";

export interface EmbeddedNodeOptions
  extends Omit<ArchivingNodeOptions, "advertise" | "peers" | "extensions" | "isReadLocally"> {
  /** The HOST:PORT to listen on for peers and clients. Port 0 requires `advertise`. */
  readonly listen: string;
  /**
   * The HOST:PORT at which others reach this node. Defaults to `listen`, or for 0.0.0.0 to its
   * `peers` entry.
   */
  readonly advertise?: string;
  /** This node's certificate, key and CA from `balsa cert`, each as a file path or PEM text. */
  readonly tls?: OwnTlsOptions;
  /**
   * Allows unencrypted connections, even from other hosts. Defaults to false, which still permits
   * loopback without `tls`.
   */
  readonly insecure?: boolean;
  /**
   * Additional host names that HTTP clients may use without TLS. `.example.com` matches all
   * subdomains.
   */
  readonly allowedHosts?: readonly string[];
  /** The HOST:PORT of each initial member by id, including this node. Not needed with `join`. */
  readonly peers?: ReadonlyMap<number, string> | { readonly [id: number]: string };
  /**
   * SQLite extensions, which must be identical on all nodes. They are also loaded into this process
   * for `local`.
   */
  readonly extensions?: readonly ExtensionOptions[];
  /**
   * Runs the reads of `node.db`, and of every adapter on it, on this node's files. Each consistency
   * level keeps its guarantee. Such a read blocks the event loop, as in better-sqlite3, and cannot
   * be cancelled. Defaults to false.
   */
  readonly localReads?: boolean;
  /** The minimum level that the node logs to standard error. Defaults to `warn`. */
  readonly logLevel?: LogLevel;
}

const OBJECT = v.custom<object>(
  (value) => typeof value === "object" && value !== null && !Array.isArray(value),
  "must be an object",
);

function hasAddresses(peers: object): boolean {
  return v.is(v.array(STRING), types.isMap(peers) ? [...peers.values()] : Object.values(peers));
}

const PATH = v.pipe(STRING, v.nonEmpty("must be the path of a file"));

const OPTIONS = {
  ...NODE_OPTIONS,
  listen: STRING,
  advertise: v.optional(STRING),
  tls: v.optional(OBJECT),
  insecure: v.optional(BOOLEAN),
  allowedHosts: v.optional(withMessage(v.array(STRING), "must be a list of strings")),
  peers: v.optional(v.pipe(OBJECT, v.check(hasAddresses, "must give HOST:PORT for each id"))),
  join: v.optional(BOOLEAN),
  archive: v.optional(STRING),
  archiveKey: v.optional(PATH),
  archiveCredentials: v.optional(v.function("must be a function")),
  extensions: v.optional(
    withMessage(v.array(v.object({ path: STRING })), "must be a list of { path }"),
  ),
  procedures: v.optional(PATH),
  watchProcedures: v.optional(BOOLEAN),
  acceptChangedFile: v.optional(BOOLEAN),
  engineVersion: v.optional(STRING),
  localReads: v.optional(BOOLEAN),
  logLevel: v.optional(oneOf(LOG_LEVELS)),
} satisfies Record<keyof EmbeddedNodeOptions, unknown>;

/**
 * Validates the options of `openNode`.
 * @throws BalsaError INVALID_ARGUMENT, with the option's name in `facts.option`
 */
export function checkEmbeddedOptions(options: EmbeddedNodeOptions): void {
  parseStrictOptions("openNode", OPTIONS, options);
}
