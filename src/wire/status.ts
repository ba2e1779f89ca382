/**
 * Maps failures to gRPC statuses and back, for unary calls. The complete failure is in the trailing metadata; other
 * clients use the status code for their retry rules.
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

/** Key of the trailing metadata with the encoded balsa.v1.Failure. */
export const FAILURE_KEY = "balsa-failure-bin";

/**
 * Metadata of a call: the id of the cluster that it is meant for. In the initial metadata of a stream: the id of the node's
 * cluster, once it is formed.
 */
export const CLUSTER_ID_KEY = "balsa-cluster-id";

/** Initial metadata of a stream: the HOST:PORT that the node advertises. */
export const ADDRESS_KEY = "balsa-address";

/**
 * Metadata of a call: the node that must answer, as an id, `leader` or `any`. In the initial metadata of a stream: the id of the
 * node that serves it, after that of the node that relays it, as in `2,3`.
 */
export const NODE_KEY = "balsa-node";

/** Metadata of a relayed call: HOST:PORT of the client. */
export const RELAYED_FOR_KEY = "balsa-relayed-for";

/** Metadata of a call that this node of this cluster must answer; undefined or empty: any. */
export function metadataFor(node: number | string = "", cluster = ""): Metadata {
  const metadata = new Metadata();
  if (node !== "") metadata.set(NODE_KEY, String(node));
  if (cluster !== "") metadata.set(CLUSTER_ID_KEY, cluster);
  return metadata;
}

/**
 * UNAVAILABLE is what generic clients repeat by themselves: only where nothing has happened and another try, perhaps
 * elsewhere, may succeed.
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
  SNAPSHOT_TOO_OLD: Code.ABORTED,
  NO_SUCH_BLOB: Code.NOT_FOUND,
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

/** SQLite errors about the file or the machine, not about the statement. */
const SQLITE_SICK = /^SQLITE_(IOERR|CORRUPT|FULL|NOMEM|NOTADB|CANTOPEN|READONLY|PROTOCOL|INTERNAL)/;

/** Headers have bounds in every implementation, most of them 8 KiB. */
const TEXT_MAX = 1000;

/** Of SQLite's codes: a constraint depends on the data, anything else on the statement. */
export function grpcStatus(failure: Failure): Code {
  const { code, outcome } = failure;
  if (!isBalsaCode(code)) {
    if (code.startsWith("SQLITE_CONSTRAINT")) return Code.FAILED_PRECONDITION;
    return SQLITE_SICK.test(code) ? Code.INTERNAL : Code.INVALID_ARGUMENT;
  }
  const found = GRPC_STATUS[code];
  // Never repeated unasked: it may have happened.
  return found === Code.UNAVAILABLE && outcome !== "not-applied" ? Code.ABORTED : found;
}

export interface GrpcStatus {
  readonly code: Code;
  readonly details: string;
  readonly metadata: Metadata;
}

/** What grpc-js takes as the error of a call. */
export function toGrpc(failure: Failure): GrpcStatus {
  const message = headerText(failure.message);
  const facts = Object.entries(failure.facts).map(([name, fact]) => [name, headerText(fact)]);
  const metadata = new Metadata();
  const short = { ...failure, message, facts: Object.fromEntries(facts) };
  metadata.set(FAILURE_KEY, encodeFailure(short));
  return { code: grpcStatus(failure), details: `${failure.code}: ${message}`, metadata };
}

/** Well-formed, and short enough for a header. */
function headerText(text: string): string {
  const short = text.length > TEXT_MAX ? `${text.slice(0, TEXT_MAX)}…` : text;
  return Buffer.from(short).toString();
}

/** Statuses that did not come from a Balsa node's failure: from gRPC itself, or from something else that listens. */
const FROM_GRPC: { readonly [code: number]: BalsaCode } = {
  [Code.CANCELLED]: "CANCELLED",
  [Code.INVALID_ARGUMENT]: "PROTOCOL",
  [Code.DEADLINE_EXCEEDED]: "DEADLINE_EXCEEDED",
  [Code.RESOURCE_EXHAUSTED]: "LIMIT_EXCEEDED",
  [Code.UNIMPLEMENTED]: "PROTOCOL",
  [Code.INTERNAL]: "UNAVAILABLE",
  [Code.UNAVAILABLE]: "UNAVAILABLE",
};

/** The failure that a node has sent with the status of a call; null if the status has another origin. */
export function sentFailure(error: { readonly metadata?: Metadata }): Failure | null {
  const [bytes] = error.metadata?.get(FAILURE_KEY) ?? [];
  return bytes instanceof Buffer ? decodeFailure(bytes) : null;
}

/**
 * The failure of a unary call.
 * @param outcome of a write for which the node gave none: `unknown` once it may have been sent.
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
  // What grpc-js reports if the connection failed before this call.
  if (reason === "null") return "no connection";
  return reason.startsWith("connect ECONNREFUSED") ? "connection refused" : reason;
}

/** Why TLS with a node failed; null for an error of another kind. */
export function tlsError(error: {
  readonly code: number;
  readonly details: string;
}): string | null {
  if (error.code === Code.UNAUTHENTICATED) return error.details;
  return error.code === Code.UNAVAILABLE ? explainConnection(connectionError(error.details)) : null;
}

/** An error of grpc-js. */
export function isServiceError(error: unknown): error is { code: number; details: string } {
  return isError(error) && "details" in error && "code" in error;
}

/** Serializer of messages that are encoded already. */
export function same(bytes: Buffer): Buffer {
  return bytes;
}
