/** Options of `openNode`, with checks of their names and types. The node checks the ranges of numbers. */

import { types } from "node:util";
import { BalsaError } from "../model/errors.ts";
import type { ExtensionOptions } from "../model/extension.ts";
import { checkNames } from "../model/option-names.ts";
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

type Kind = "number" | "string" | "boolean" | "object" | "function" | "list";

/** The type of each option. */
const KINDS: { readonly [name in keyof Required<EmbeddedNodeOptions>]: Kind } = {
  id: "number",
  dir: "string",
  listen: "string",
  advertise: "string",
  tls: "object",
  insecure: "boolean",
  allowedHosts: "list",
  peers: "object",
  join: "boolean",
  heartbeatMs: "number",
  electionMs: "number",
  limits: "object",
  readersMin: "number",
  readersMax: "number",
  snapshotMsMax: "number",
  snapshotBytesMax: "number",
  readDeadlineMs: "number",
  writeDeadlineMs: "number",
  transactionIdleMs: "number",
  transactionTotalMs: "number",
  logTailEntries: "number",
  logTailBytes: "number",
  logHoldBytes: "number",
  scrubIntervalMs: "number",
  contentCheckHours: "number",
  minFreeBytes: "number",
  archive: "string",
  archiveCredentials: "function",
  archiveIntervalMs: "number",
  archiveHoldBytes: "number",
  archiveKeepDays: "number",
  extensions: "list",
  autoVacuum: "string",
  acceptChangedFile: "boolean",
  engineVersion: "string",
  logLevel: "string",
};

const NEEDED = ["id", "dir", "listen"] as const;

/** @throws BalsaError INVALID_ARGUMENT whose `facts.option` names a missing, misspelt or wrong one. */
export function checkEmbeddedOptions(options: EmbeddedNodeOptions): void {
  checkNames("openNode", options, Object.keys(KINDS));
  const given: { readonly [name: string]: unknown } = { ...options };
  for (const [name, kind] of Object.entries(KINDS)) {
    const value = given[name];
    if (value !== undefined && !isOf(kind, value)) throw wrong(name, `must be a ${kind}`, value);
  }
  for (const name of NEEDED) {
    if (given[name] === undefined) throw wrong(name, "is needed", undefined);
  }
  const { logLevel = "warn", extensions = [], peers = {} } = options;
  if (!LOG_LEVELS.includes(logLevel)) {
    throw wrong("logLevel", `must be one of ${LOG_LEVELS.join(", ")}`, logLevel);
  }
  const addresses: readonly unknown[] = [
    ...(types.isMap(peers) ? peers.values() : Object.values(peers)),
  ];
  const bad = addresses.find((address) => typeof address !== "string");
  if (bad !== undefined) throw wrong("peers", "must give HOST:PORT for each id", bad);
  if (options.allowedHosts?.some((name) => typeof name !== "string")) {
    throw wrong("allowedHosts", "must be a list of strings", undefined);
  }
  for (const extension of extensions) {
    if (typeof (extension as Partial<ExtensionOptions> | null)?.path === "string") continue;
    throw wrong("extensions", "must be a list of { path }", extension);
  }
}

function isOf(kind: Kind, value: unknown): boolean {
  if (kind === "list") return Array.isArray(value);
  if (kind === "object") {
    return typeof value === "object" && value !== null && !Array.isArray(value);
  }
  return typeof value === kind;
}

function wrong(option: string, message: string, value: unknown): BalsaError {
  const is = value === undefined ? "" : `, not ${describe(value)}`;
  return new BalsaError("INVALID_ARGUMENT", `option "${option}" ${message}${is}`, {
    facts: { option },
  });
}

function describe(value: unknown): string {
  if (typeof value === "string") return `"${value}"`;
  return typeof value === "object" && value !== null ? "another object" : String(value);
}
