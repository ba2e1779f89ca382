/**
 * The format of an archived copy of the database, from which a restore begins.
 *
 * A copy is a folder `<log index>-<digest>-<node>` with pieces of 8 MiB, `00001.gz` and so on, and `manifest.json`. That is
 * written last: without it the copy does not count.
 */

import { createHash } from "node:crypto";
import { promisify } from "node:util";
import { gunzip, gzip } from "node:zlib";
import * as v from "valibot";
import type { OutgoingSnapshot } from "../ports/snapshot.ts";
import type { LogIndex, NodeId, Term } from "../raft/entry.ts";
import type { EngineIdentity } from "./engine-identity.ts";
import { indexText } from "./log-object.ts";

const VERSION = 1;
const PIECE_BYTES = 8 * 1024 * 1024;
const MIB = 1024 * 1024;
const DIGEST_DIGITS = 16;

const compress = promisify<Uint8Array, { level: number }, Buffer>(gzip);
const decompress = promisify<Uint8Array, { chunkSize: number }, Buffer>(gunzip);

/** Entries that are in no object of the archive, from `first` to the base copy that declares them. */
export interface MissingEntries {
  readonly first: LogIndex;
  readonly reason: string;
}

/** Its engine executes the entries after the copy, until one names another. A change of the engine starts a new copy. */
export interface BaseManifest extends EngineIdentity {
  readonly balsa: "base";
  readonly version: number;
  readonly cluster: string;
  /** Id of the node that has made it. No other one writes into its folder, or removes the pieces of a copy that failed. */
  readonly node: NodeId;
  /** The entry as of which that node had last fetched its database from another one, as in a repair; 0: never. */
  readonly originIndex: LogIndex;
  /** The last entry that the copy contains. */
  readonly index: LogIndex;
  readonly term: Term;
  /** CRC-32 of that entry's payload, which ties the copy to one log; null: unknown. */
  readonly entryChecksum: number | null;
  /** Log time there, ms since 1970. */
  readonly timeMs: number;
  /** When the copy was archived. */
  readonly madeAtMs: number;
  readonly bytes: number;
  /** SHA-256 of the database file and of each piece, hex. */
  readonly sha256: string;
  readonly pieces: readonly string[];
  /** Size of each stored piece, so that a listing reveals one that was truncated. */
  readonly pieceBytes: readonly number[];
  /** Version that the store gave each piece, so that a listing reveals one that was overwritten. */
  readonly pieceVersions?: readonly string[];
  /** Digest of the stored values: `readFileContent(path).digest` of the copy. No other node has confirmed it. */
  readonly contentDigest: string;
  /** Null: the archive has all entries between the copy before and this one. */
  readonly missing: MissingEntries | null;
}

/** Facts that the copy itself does not have. */
export type BaseFacts = Pick<
  BaseManifest,
  | "cluster"
  | "node"
  | "originIndex"
  | "entryChecksum"
  | "madeAtMs"
  | "contentDigest"
  | "missing"
  | keyof EngineIdentity
>;

/** The fields that locate and verify a copy. The checksum detects corruption, but not a manifest that was written incorrectly. */
const MANIFEST = v.object({
  ...v.entriesFromList(["node", "index", "term", "timeMs", "bytes"], v.number()),
  ...v.entriesFromList(["cluster", "sha256", "contentDigest"], v.string()),
  pieces: v.array(v.string()),
  pieceBytes: v.array(v.number()),
});

export function baseFolder({
  index,
  sha256,
  node,
}: Pick<BaseManifest, "index" | "sha256" | "node">): string {
  return `${indexText(index)}-${sha256.slice(0, DIGEST_DIGITS)}-${node}`;
}

/** Whether a node has replaced the database of which it made this copy. A majority may have found other values in it. */
export function isReplaced(
  copy: BaseManifest,
  later: Pick<BaseManifest, "node" | "originIndex">,
): boolean {
  return later.node === copy.node && later.originIndex > copy.originIndex;
}

export function pieceName(piece: number): string {
  return `${String(piece + 1).padStart(5, "0")}.gz`;
}

/** Stores all pieces. @returns the manifest, which is not stored yet */
export async function writePieces(
  copy: OutgoingSnapshot,
  facts: BaseFacts,
  put: (folder: string, name: string, content: Uint8Array) => Promise<string>,
): Promise<BaseManifest> {
  const { index, term, bytes, digest: sha256, timeMs = 0 } = copy.manifest;
  const folder = baseFolder({ index, sha256, node: facts.node });
  const pieces: string[] = [];
  const pieceBytes: number[] = [];
  const pieceVersions: string[] = [];
  for (let from = 0; from < bytes; from += PIECE_BYTES) {
    const piece = await readPiece(copy, from, Math.min(PIECE_BYTES, bytes - from));
    const stored = await compress(piece, { level: 1 });
    pieceVersions.push(await put(folder, pieceName(pieces.length), stored));
    pieceBytes.push(stored.length);
    pieces.push(createHash("sha256").update(piece).digest("hex"));
  }
  const rest = { index, term, timeMs, bytes, sha256, pieces, pieceBytes, pieceVersions };
  return { balsa: "base", version: VERSION, ...rest, ...facts };
}

async function readPiece(copy: OutgoingSnapshot, from: number, bytes: number): Promise<Buffer> {
  const parts: Uint8Array[] = [];
  for (let read = 0; read < bytes; ) {
    const part = await readPart(copy, from + read, Math.min(MIB, bytes - read));
    if (part.length === 0) throw new Error("the copy of the database ends too early");
    parts.push(part);
    read += part.length;
  }
  return Buffer.concat(parts);
}

function readPart(copy: OutgoingSnapshot, from: number, bytes: number): Promise<Uint8Array> {
  return new Promise((resolve, reject) => {
    copy.read(from, bytes, (error, part) => {
      if (part === null) reject(error ?? new Error("the copy of the database cannot be read"));
      else resolve(part);
    });
  });
}

/** Adds a checksum: a changed digit in a time would still be valid JSON. */
export function encodeManifest(manifest: BaseManifest): Buffer {
  const checksum = checksumOf(manifest);
  return Buffer.from(`${JSON.stringify({ ...manifest, checksum }, null, 1)}\n`);
}

function checksumOf(manifest: BaseManifest): string {
  return createHash("sha256").update(JSON.stringify(manifest)).digest("hex");
}

/** @throws Error if it is damaged, not the manifest of this folder, or of an unknown version */
export function decodeManifest(cluster: string, folder: string, content: Buffer): BaseManifest {
  const stored = JSON.parse(content.toString()) as BaseManifest & { readonly checksum: string };
  const { checksum, ...manifest } = stored;
  if (checksum !== checksumOf(manifest)) throw new Error("its content is damaged");
  if (manifest.version !== VERSION) {
    throw new Error(`it has version ${manifest.version}, and this program knows ${VERSION}`);
  }
  const [issue] = v.safeParse(MANIFEST, manifest, { abortEarly: true }).issues ?? [];
  if (issue !== undefined)
    throw new Error(`its field ${v.getDotPath(issue)} is missing or invalid`);
  if (manifest.cluster !== cluster || baseFolder(manifest) !== folder) {
    throw new Error(`it describes another copy, of cluster ${manifest.cluster}`);
  }
  return manifest;
}

/** @throws Error if it is not the piece that the manifest has at this position */
export async function decodePiece(
  manifest: BaseManifest,
  at: number,
  content: Buffer,
): Promise<Buffer> {
  const piece = await decompress(content, { chunkSize: MIB });
  if (createHash("sha256").update(piece).digest("hex") === manifest.pieces[at]) return piece;
  throw new Error(`${pieceName(at)} is damaged`);
}

/** Reads the parts of the database file. @throws Error if a piece, or the whole, has another digest */
export async function readPieces(
  manifest: BaseManifest,
  get: (name: string) => Promise<Buffer>,
  receive: (piece: Uint8Array, at: number) => Promise<void>,
): Promise<void> {
  const whole = createHash("sha256");
  let written = 0;
  for (const at of manifest.pieces.keys()) {
    const piece = await decodePiece(manifest, at, await get(pieceName(at)));
    whole.update(piece);
    await receive(piece, written);
    written += piece.length;
  }
  if (written !== manifest.bytes || whole.digest("hex") !== manifest.sha256) {
    throw new Error("the database is not the one that its manifest describes");
  }
}
