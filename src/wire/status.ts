/**
 * Maps failures to and from gRPC statuses for unary calls. The complete failure is sent in the
 * trailing metadata, while generic gRPC clients use the status code to decide whether to retry.
 */

import { status as Code, Metadata } from "@grpc/grpc-js";
import {
  type BalsaCode,
  type Failure,
  failure,
  isBalsaCode,
  type Outcome,
} from "../model/errors.ts";
import { isError } from "../std/error-message.ts";
import { explainConnection } from "../tls/explain.ts";
import { decodeFailure, encodeFailure } from "./failure-codec.ts";

/** The trailing metadata key that holds the encoded balsa.v1.Failure. */
export const FAILURE_KEY = "balsa-failure-bin";

/**
 * Metadata key for a cluster id. In a request, it identifies the intended cluster. In a stream's
 * initial metadata, it identifies the node's cluster, once the cluster has been formed.
 */
export const CLUSTER_ID_KEY = "balsa-cluster-id";

/** The key in a stream's initial metadata that holds the node's advertised HOST:PORT. */
export const ADDRESS_KEY = "balsa-address";

/**
 * Metadata key for a node. In a request, it selects the node that must respond: an id, `leader` or
 * `any`. In a stream's initial metadata, it holds the id of the serving node, preceded by the id of
 * any relaying node, as in `2,3`.
 */
export const NODE_KEY = "balsa-node";

/**
 * The key in a stream's initial metadata that is present if the node answers a `TermRequest`. An
 * older node would end the stream.
 */
export const TERMS_KEY = "balsa-terms";

/** Metadata key for the original client's HOST:PORT in a relayed call. */
export const RELAYED_FOR_KEY = "balsa-relayed-for";

/** Metadata key for `CLIENT_VERSION`, in a request and in a stream's initial metadata. */
const PROTOCOL_KEY = "balsa-protocol";

/** The version of the protocol between Balsa's client and a node. Version 1 did not send it. */
const CLIENT_VERSION = 2;

/** Returns why the sender of this metadata cannot be used, or null if its protocol is this one. */
export function protocolConflict(metadata: Metadata, sender: "client" | "node"): string | null {
  const version = metadata.get(PROTOCOL_KEY).join("") || "1";
  if (version === `${CLIENT_VERSION}`) return null;
  return (
    `the ${sender} uses version ${version} of the client protocol instead of ${CLIENT_VERSION}: ` +
    "install the same release of Balsa on all nodes and in all apps (docs/operating/reference.md#upgrade)"
  );
}

/**
 * Builds the metadata that directs a call to a specific node and cluster. An omitted value acts as
 * a wildcard.
 */
export function metadataFor(node?: number | string, cluster?: string): Metadata {
  const metadata = new Metadata();
  metadata.set(PROTOCOL_KEY, `${CLIENT_VERSION}`);
  if (node !== undefined) metadata.set(NODE_KEY, String(node));
  if (cluster !== undefined) metadata.set(CLUSTER_ID_KEY, cluster);
  return metadata;
}

/**
 * The gRPC status for each error code. Generic clients retry UNAVAILABLE automatically, so it is
 * used only when the request had no effect and a retry, possibly on another node, may succeed.
 */
export const GRPC_STATUS: Record<BalsaCode, Code> = {
  INVALID_ARGUMENT: Code.INVALID_ARGUMENT,
  REFUSED: Code.INVALID_ARGUMENT,
  UNAUTHENTICATED: Code.UNAUTHENTICATED,
  PERMISSION_DENIED: Code.PERMISSION_DENIED,
  LIMIT_EXCEEDED: Code.INVALID_ARGUMENT,
  NOT_LEADER: Code.FAILED_PRECONDITION,
  NO_LEADER: Code.UNAVAILABLE,
  LEADERSHIP_LOST: Code.ABORTED,
  UNAVAILABLE: Code.UNAVAILABLE,
  OVERLOADED: Code.RESOURCE_EXHAUSTED,
  NO_SPACE: Code.RESOURCE_EXHAUSTED,
  PROCESS_CRASHED: Code.INVALID_ARGUMENT,
  DEADLINE_EXCEEDED: Code.DEADLINE_EXCEEDED,
  CANCELLED: Code.CANCELLED,
  SESSION_EXPIRED: Code.FAILED_PRECONDITION,
  SEQUENCE_EXPIRED: Code.FAILED_PRECONDITION,
  OUT_OF_ORDER: Code.FAILED_PRECONDITION,
  SNAPSHOT_TOO_OLD: Code.ABORTED,
  CURSOR_LOST: Code.FAILED_PRECONDITION,
  NO_SUCH_BLOB: Code.NOT_FOUND,
  NO_SUCH_DATABASE: Code.NOT_FOUND,
  DATABASE_EXISTS: Code.ALREADY_EXISTS,
  DATABASE_FROZEN: Code.UNAVAILABLE,
  DATABASE_REPAIRING: Code.UNAVAILABLE,
  DATABASE_BROKEN: Code.FAILED_PRECONDITION,
  DATABASE_MOVED: Code.FAILED_PRECONDITION,
  NO_SUCH_PROCEDURE: Code.NOT_FOUND,
  PROCEDURE_FAILED: Code.FAILED_PRECONDITION,
  TRANSACTION_TIMEOUT: Code.ABORTED,
  TRANSACTION_ABORTED: Code.ABORTED,
  NESTED_CALL: Code.FAILED_PRECONDITION,
  CLOSED: Code.UNAVAILABLE,
  PROTOCOL: Code.INVALID_ARGUMENT,
  WRONG_CLUSTER: Code.FAILED_PRECONDITION,
  NOT_SERVING: Code.UNAVAILABLE,
  FILE_CHANGED: Code.FAILED_PRECONDITION,
  INTERNAL: Code.INTERNAL,
};

/** SQLite errors that are caused by the file or the machine rather than by the statement. */
const SQLITE_SYSTEM_ERRORS =
  /^SQLITE_(IOERR|CORRUPT|FULL|NOMEM|NOTADB|CANTOPEN|READONLY|PROTOCOL|INTERNAL)/;

/** Every gRPC implementation limits the size of headers, typically to 8 KiB. */
const TEXT_MAX = 1000;

/**
 * Returns the gRPC status for a failure. SQLite constraint errors are attributed to the data rather
 * than the statement.
 */
export function grpcStatus(failure: Failure): Code {
  const { code, outcome } = failure;
  if (!isBalsaCode(code)) {
    if (code.startsWith("SQLITE_CONSTRAINT")) return Code.FAILED_PRECONDITION;
    return SQLITE_SYSTEM_ERRORS.test(code) ? Code.INTERNAL : Code.INVALID_ARGUMENT;
  }
  const found = GRPC_STATUS[code];
  // The request may have taken effect, so it must not be retried automatically.
  return found === Code.UNAVAILABLE && outcome !== "not-applied" ? Code.ABORTED : found;
}

export interface GrpcStatus {
  readonly code: Code;
  readonly details: string;
  readonly metadata: Metadata;
}

/** Converts a failure to the error object that grpc-js expects. */
export function toGrpc(failure: Failure): GrpcStatus {
  const message = headerText(failure.message);
  const facts = Object.entries(failure.facts).map(([name, fact]) => [name, headerText(fact)]);
  const metadata = new Metadata();
  const short = { ...failure, message, facts: Object.fromEntries(facts) };
  metadata.set(FAILURE_KEY, encodeFailure(short));
  return { code: grpcStatus(failure), details: `${failure.code}: ${message}`, metadata };
}

/** Returns the text as well-formed Unicode, truncated to fit in a header. */
function headerText(text: string): string {
  const short = text.length > TEXT_MAX ? `${text.slice(0, TEXT_MAX)}…` : text;
  return Buffer.from(short).toString();
}

/**
 * Error codes for statuses that come from gRPC itself, or from a server that is not a Balsa node.
 */
const FROM_GRPC: { readonly [code: number]: BalsaCode } = {
  [Code.CANCELLED]: "CANCELLED",
  [Code.INVALID_ARGUMENT]: "PROTOCOL",
  [Code.DEADLINE_EXCEEDED]: "DEADLINE_EXCEEDED",
  [Code.RESOURCE_EXHAUSTED]: "LIMIT_EXCEEDED",
  [Code.UNIMPLEMENTED]: "PROTOCOL",
  [Code.INTERNAL]: "UNAVAILABLE",
  [Code.UNAVAILABLE]: "UNAVAILABLE",
};

/**
 * Returns the failure that a node sent with a call's status, or null if the status did not come
 * from a node.
 */
export function sentFailure(error: { readonly metadata?: Metadata }): Failure | null {
  const [bytes] = error.metadata?.get(FAILURE_KEY) ?? [];
  return bytes instanceof Buffer ? decodeFailure(bytes) : null;
}

/**
 * Converts the error from a unary call to a failure.
 * @param outcome the outcome to assume if the node reported none. Pass `unknown` if a write may
 *   have been sent.
 */
export function fromGrpc(
  error: { readonly code: number; readonly details: string; readonly metadata?: Metadata },
  outcome: Outcome,
): Failure {
  const sent = sentFailure(error);
  if (sent !== null) return sent;
  const facts = { grpc: Code[error.code] ?? String(error.code) };
  const tls = tlsError(error);
  if (tls !== null) return failure("PROTOCOL", tls, "not-applied", facts);
  const code = FROM_GRPC[error.code] ?? "PROTOCOL";
  return failure(code, connectionError(error.details), outcome, facts);
}

/** Extracts the network error from what grpc-js reports for a failed connection. */
export function connectionError(details: string): string {
  const reason = /Last error: (?:Error: )?(.*?)\. Resolution note/.exec(details)?.[1] ?? details;
  // grpc-js reports "null" if the connection failed before this call.
  if (reason === "null") return "no connection";
  return reason.startsWith("connect ECONNREFUSED") ? "connection refused" : reason;
}

/**
 * Explains why the TLS handshake with a node failed, or returns null for any other kind of error.
 */
export function tlsError(error: {
  readonly code: number;
  readonly details: string;
}): string | null {
  if (error.code === Code.UNAUTHENTICATED) return error.details;
  return error.code === Code.UNAVAILABLE ? explainConnection(connectionError(error.details)) : null;
}

/** Whether this error came from grpc-js. */
export function isServiceError(error: unknown): error is { code: number; details: string } {
  return isError(error) && "details" in error && "code" in error;
}

/** A pass-through serializer for messages that are already encoded. */
export function same(bytes: Buffer): Buffer {
  return bytes;
}
