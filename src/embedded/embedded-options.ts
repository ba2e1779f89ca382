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
  /** HOST:PORT to bind, for peers and other clients; port 0 only with `advertise`. */
  readonly listen: string;
  /** HOST:PORT at which other nodes and clients reach it. Default `listen`. */
  readonly advertise?: string;
  /** This node's certificate, its key and the CA, from `balsa cert`: each the path of a file, or PEM text. */
  readonly tls?: OwnTlsOptions;
  /** Allows connections without encryption, also from other machines. Default false, but without `tls` on the loopback. */
  readonly insecure?: boolean;
  /** More names by which HTTP clients without TLS may address it; `.example.com` allows subdomains. Default none. */
  readonly allowedHosts?: readonly string[];
  /** HOST:PORT of each founding member by id, this node included; not needed with `join`. */
  readonly peers?: ReadonlyMap<number, string> | { readonly [id: number]: string };
  /** SQLite extensions, the same on all nodes; also loaded into this process, for `local`. Default none. */
  readonly extensions?: readonly ExtensionOptions[];
  /** Level of the node's log on standard error. Default `warn`. */
  readonly logLevel?: LogLevel;
}

const OBJECT = v.custom<object>(
  (value) => typeof value === "object" && value !== null && !Array.isArray(value),
  "must be an object",
);

function hasAddresses(peers: object): boolean {
  return v.is(v.array(STRING), types.isMap(peers) ? [...peers.values()] : Object.values(peers));
}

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
  archiveCredentials: v.optional(v.function("must be a function")),
  extensions: v.optional(
    withMessage(v.array(v.object({ path: STRING })), "must be a list of { path }"),
  ),
  acceptChangedFile: v.optional(BOOLEAN),
  engineVersion: v.optional(STRING),
  logLevel: v.optional(oneOf(LOG_LEVELS)),
} satisfies Record<keyof EmbeddedNodeOptions, unknown>;

/** Validates the options of `openNode`. @throws BalsaError INVALID_ARGUMENT, with the option's name in `facts.option` */
export function checkEmbeddedOptions(options: EmbeddedNodeOptions): void {
  parseStrictOptions("openNode", OPTIONS, options);
}
