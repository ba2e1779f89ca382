/** Streams a copy of one database's file as of a single log entry, without blocking writes. */

import type { ServerWritableStream } from "@grpc/grpc-js";
import { CATALOG, checkDatabaseName, MAIN } from "../../model/databases.ts";
import { BalsaError, type Failure } from "../../model/errors.ts";
import { databaseRepairing } from "../../model/quarantine.ts";
import type { NodeService } from "../../ports/node-service.ts";
import type { OutgoingSnapshot, RefreshedCopy, SnapshotFiles } from "../../ports/snapshot.ts";
import { completed } from "../../std/completed.ts";
import { NO_BYTES } from "../../wire/codec.ts";
import { ExportRequestCodec, ExportResponseCodec } from "../../wire/generated/codecs.ts";
import type { ExportResponse } from "../../wire/generated/messages.ts";
import { encodeStatement } from "../../wire/statement-codec.ts";
import { toGrpc } from "../../wire/status.ts";
import { asFailure } from "../grpc-calls.ts";

export type ExportCall = ServerWritableStream<Buffer, Buffer>;

const PIECE_BYTES = 256 * 1024;
/** Timeout for the node to confirm that it is up to date. */
const READ_MS_MAX = 10_000;
/**
 * The export is aborted if the client reads nothing for this long, so that the copy can be
 * released.
 */
const STALL_MS_MAX = 180_000;
/** How often the client learns that the node is still copying, which takes seconds per GiB. */
const HEARTBEAT_MS = 1_000;
const EMPTY = Buffer.alloc(0);
const NO_FIELDS = { index: 0, term: 0, bytes: 0, digest: "", node: 0, data: EMPTY, offsets: [] };

/** Resolves when the call has ended, whether or not it succeeded. Never rejects. */
export async function serveExport(
  call: ExportCall,
  node: NodeService,
  files: SnapshotFiles | null,
): Promise<void> {
  let copy: OutgoingSnapshot | null = null;
  let isReserved = false;
  try {
    if (files === null) throw new BalsaError("UNAVAILABLE", "the node is not ready or is stopping");
    const {
      stale,
      database,
      since,
      reserve,
      asIs = false,
    } = ExportRequestCodec.decode(call.request);
    const { id, appliedIndex } = node.status();
    const name = checkDatabaseName(database ?? MAIN);
    const refusal = node.refuseIncomplete();
    if (refusal !== null) throw refusal;
    const atLeast = stale
      ? appliedIndex
      : await currentIndex(node, READ_MS_MAX, name).catch((why: Failure) => {
          if (asIs && /^DATABASE_(REPAIRING|BROKEN)$/.test(why.code)) return currentIndex(node);
          throw why;
        });
    const heartbeat = setInterval(() => call.cancelled || call.write(EMPTY), HEARTBEAT_MS);
    const whole = () =>
      completed<OutgoingSnapshot>((done) => files.offerOne(atLeast, name, done, reserve));
    const refreshed = (id: string) =>
      completed<RefreshedCopy>((done) => files.refresh(id, name, done)).catch(whole);
    copy = await (since === undefined ? whole() : refreshed(since))
      .catch(unavailable)
      .finally(() => clearInterval(heartbeat));
    if (copy.manifest.problem !== undefined && !asIs) throw databaseRepairing(name);
    await send(call, id, copy);
    isReserved = reserve === true;
    call.end();
  } catch (reason) {
    if (!call.cancelled) call.emit("error", toGrpc(asFailure(reason)));
  } finally {
    copy?.release(isReserved);
  }
}

/**
 * Returns a log index that this node has applied, and that covers every write acknowledged so far.
 * It does not wait for a side writer, because a copy does that without a time limit.
 * @param database must exist and be in service
 */
export async function currentIndex(
  node: Pick<NodeService, "query">,
  timeoutMs = READ_MS_MAX,
  database = CATALOG,
): Promise<number> {
  const index = await readIndex(node, timeoutMs, CATALOG);
  if (database !== CATALOG) await readIndex(node, timeoutMs, database);
  return index;
}

function readIndex(
  node: Pick<NodeService, "query">,
  timeoutMs: number,
  database: string,
): Promise<number> {
  const consistency = database === CATALOG ? "linearizable" : "stale";
  const read = { consistency, atLeast: 0, maxStalenessMs: 0 } as const;
  const query =
    database === CATALOG
      ? { statement: NO_BYTES, catalog: { subject: "index" } as const }
      : { statement: encodeStatement({ sql: "SELECT 1" }) };
  return new Promise((resolve, reject) => {
    node.query(
      { ...read, ...query, database, timeoutMs, window: 0 },
      {
        chunk: (_chunk, done, { index }) => {
          if (done) resolve(index);
        },
        failed: reject,
      },
    );
  });
}

async function send(
  call: ExportCall,
  node: number,
  copy: OutgoingSnapshot & Partial<RefreshedCopy>,
): Promise<void> {
  const { index, term, bytes, digest, problem, id: copyId } = copy.manifest;
  const facts = { index, term, bytes, digest, node, problem, copyId };
  const respond = (fields: Partial<ExportResponse>) =>
    write(call, ExportResponseCodec.encode({ ...NO_FIELDS, ...fields }));
  const read = async (offset: number, length: number) => {
    const data = await completed<Uint8Array>((done) => copy.read(offset, length, done));
    if (data.length === length) return data;
    throw new BalsaError("UNAVAILABLE", "the database copy is truncated");
  };
  if (copy.changes === undefined) {
    await respond(facts);
    for (let offset = 0; offset < bytes; offset += PIECE_BYTES)
      await respond({ data: await read(offset, Math.min(PIECE_BYTES, bytes - offset)) });
    return;
  }
  const { pages, pageBytes } = copy.changes;
  await respond({ ...facts, digest: copy.changes.digest, changedBytes: pages.length * pageBytes });
  const count = PIECE_BYTES / pageBytes;
  for (let at = 0; at < pages.length; at += count) {
    const offsets = Array.from(pages.subarray(at, at + count), (page) => page * pageBytes);
    const contents = await Promise.all(offsets.map((offset) => read(offset, pageBytes)));
    await respond({ offsets, data: Buffer.concat(contents) });
  }
}

/**
 * Resolves when the stream can accept more data.
 * @throws BalsaError if the client has disconnected or stopped reading
 */
function write(call: ExportCall, message: Uint8Array): Promise<void> {
  return new Promise((resolve, reject) => {
    const fail = (code: "CANCELLED" | "DEADLINE_EXCEEDED", why: string) => {
      reject(new BalsaError(code, why));
    };
    if (call.cancelled) return fail("CANCELLED", "the client has disconnected");
    if (call.write(Buffer.from(message))) return resolve();
    const complete = (run: () => void) => {
      clearTimeout(timer);
      call.off("drain", taken);
      call.off("cancelled", gone);
      run();
    };
    const taken = () => complete(resolve);
    const gone = () => complete(() => fail("CANCELLED", "the client has disconnected"));
    const timer = setTimeout(() => {
      const why = `the client has not read any data for ${STALL_MS_MAX} ms`;
      complete(() => fail("DEADLINE_EXCEEDED", why));
    }, STALL_MS_MAX);
    call.once("drain", taken);
    call.once("cancelled", gone);
  });
}

function unavailable(error: Error): never {
  throw new BalsaError("UNAVAILABLE", error.message);
}
