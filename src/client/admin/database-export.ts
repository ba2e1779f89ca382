/** Downloads a consistent copy of a node's database file while the cluster is running. */

import { createHash } from "node:crypto";
import type { ClientReadableStream } from "@grpc/grpc-js";
import { MAIN } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import type { ChannelTls } from "../../tls/credentials.ts";
import { ExportRequestCodec, ExportResponseCodec } from "../../wire/generated/codecs.ts";
import type { ExportResponse, Problem } from "../../wire/generated/messages.ts";
import { CLUSTER_METHODS } from "../../wire/generated/methods.ts";
import { metadataFor, same } from "../../wire/status.ts";
import { openChannel } from "../connection/channel.ts";
import { SilenceTimer } from "./silence-timer.ts";
import type { EndpointStatus } from "./status.ts";
import type { NodeRoute } from "./survey.ts";

export interface ExportOptions extends NodeRoute {
  readonly tls: ChannelTls | null;
  /** Defaults to main. */
  readonly database?: string | undefined;
  /**
   * Exports the node's current file, even if the node cannot confirm that the file is up to date.
   */
  readonly stale: boolean;
  /** Exports the file even if the database is quarantined on the node. */
  readonly asIs?: boolean;
  /** The `copyId` of an earlier export. The node then sends only the changed pages, if it can. */
  readonly since?: string | undefined;
  /** Asks the node to keep its copy, because an export with `since` will follow. */
  readonly reserve?: boolean | undefined;
  /** Maximum time to wait for a message, in milliseconds. */
  readonly silenceMs: number;
  /** Called about once a second while the node prepares the copy. */
  onPreparing?(): Promise<void>;
  readonly signal: AbortSignal;
}

export interface ExportFacts {
  readonly node: number;
  /** The file matches the log up to this index. */
  readonly index: number;
  readonly bytes: number;
  /** With `asIs`: why the database is quarantined, and which writes the file lacks. */
  readonly problem?: string | undefined;
  readonly copyId?: string | undefined;
  /** Set if the node sends only the changed pages, which have this size in total. */
  readonly changedBytes?: number | undefined;
}

/** With `changedBytes`, a piece consists of pages, and `offsets` has the position of each. */
type TakePiece = (
  piece: Uint8Array,
  facts: ExportFacts,
  offsets: readonly number[],
) => Promise<void>;

/**
 * Chooses the node to copy from. Without an id, it prefers the most up-to-date follower, to keep
 * load off the leader. It avoids followers that have quarantined the database or are applying a
 * long write, and then takes the leader, whose file usually has the most writes.
 */
export function chooseSource(nodes: readonly EndpointStatus[], id?: number, database = MAIN) {
  const serving = nodes.flatMap(({ status }) =>
    status && status.unavailableReason === undefined ? [status] : [],
  );
  if (id !== undefined) return serving.find((status) => status.id === id);
  const isOut = ({ code, message }: Problem) =>
    /^DATABASE_(REPAIRING|BROKEN)$/.test(code) && message.startsWith(`database "${database}"`);
  const followers = serving.filter(
    ({ role, problems, longWrite }) => role === "follower" && !longWrite && !problems.some(isOut),
  );
  followers.sort((a, b) => b.appliedIndex - a.appliedIndex);
  return (
    followers[0] ??
    serving.find(({ role }) => role === "leader") ??
    serving.find(({ role }) => role === "follower")
  );
}

/**
 * Passes the file's chunks to `take` in order, awaiting each call before reading the next chunk.
 *
 * @throws BalsaError from the node, CANCELLED, DEADLINE_EXCEEDED, or PROTOCOL if the data does not
 *   match its checksum
 */
export async function exportDatabase(
  options: ExportOptions,
  take: TakePiece,
): Promise<ExportFacts> {
  const { endpoint, tls, database, stale, asIs, since, reserve, signal } = options;
  const client = openChannel(endpoint, tls, {
    "grpc.keepalive_time_ms": 30_000,
    "grpc.keepalive_timeout_ms": 10_000,
  });
  const request = ExportRequestCodec.encode({ stale, database, asIs, since, reserve });
  const metadata = metadataFor(options.node, options.cluster);
  const { path } = CLUSTER_METHODS.export;
  const call = client.makeServerStreamRequest(path, same, same, request, metadata, {});
  const silence = new SilenceTimer(call, options);
  const abort = () => call.cancel();
  signal.addEventListener("abort", abort, { once: true });
  try {
    if (signal.aborted) call.cancel();
    return await receive(call, silence, take, options.onPreparing);
  } catch (error) {
    if (signal.aborted) throw new BalsaError("CANCELLED", "the export was interrupted");
    throw silence.explain(error);
  } finally {
    signal.removeEventListener("abort", abort);
    silence.stop();
    call.cancel();
    client.close();
  }
}

async function receive(
  call: ClientReadableStream<Buffer>,
  silence: SilenceTimer,
  take: TakePiece,
  onPreparing: ExportOptions["onPreparing"],
): Promise<ExportFacts> {
  const digest = createHash("sha256");
  let facts: ExportResponse | null = null;
  let received = 0;
  for await (const message of call) {
    silence.restart();
    const response = ExportResponseCodec.decode(message as Buffer);
    if (facts === null && response.digest === "") {
      await onPreparing?.();
      continue;
    }
    facts ??= response;
    if (response.data.length === 0) continue;
    received += response.data.length;
    digest.update(response.data);
    await take(response.data, facts, response.offsets);
    silence.restart();
  }
  const expected = facts?.changedBytes ?? facts?.bytes;
  if (facts === null || received !== expected || digest.digest("hex") !== facts.digest) {
    const message = `the received copy is incomplete or corrupt: ${received} of ${expected ?? "?"} bytes`;
    throw new BalsaError("PROTOCOL", message);
  }
  const { node, index, bytes, problem, copyId, changedBytes } = facts;
  return { node, index, bytes, problem, copyId, changedBytes };
}
