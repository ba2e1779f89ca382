/**
 * The format of a base copy: an archived copy of the database that a restore starts from.
 *
 * A base copy is a folder named `<log index>-<digest>-<node>`. It holds 8 MiB pieces (`00001.gz` and so on) and
 * `manifest.json`, which is written last. A copy without a manifest is ignored.
 */

import { createHash, createHmac } from "node:crypto";
import { promisify } from "node:util";
import { gunzip, gzip } from "node:zlib";
import * as v from "valibot";
import type { OutgoingSnapshot, PackEnd } from "../ports/snapshot.ts";
import type { LogIndex, NodeId, Term } from "../raft/entry.ts";
import { completed } from "../std/completed.ts";
import type { EngineIdentity } from "./engine-identity.ts";
import { indexText, OtherFormat } from "./log-object.ts";

const VERSION = 2;
const PIECE_BYTES = 8 * 1024 * 1024;
const MIB = 1024 * 1024;
const DIGEST_DIGITS = 16;

const compress = promisify<Uint8Array, { level: number }, Buffer>(gzip);
const decompress = promisify<Uint8Array, { chunkSize: number }, Buffer>(gunzip);

/** Entries that were never archived or were lost, from `first` up to the base copy that declares them. */
export interface MissingEntries {
  readonly first: LogIndex;
  readonly reason: string;
}

/** Describes a base copy. Its engine applies to subsequent entries until an entry specifies a different engine. */
export interface BaseManifest extends EngineIdentity {
  readonly balsa: "base";
  readonly version: number;
  readonly cluster: string;
  /** The node that made the copy. Only that node writes to the folder or cleans up after a failed upload. */
  readonly node: NodeId;
  /** The log index at which that node last fetched its database from another node, as in a repair; 0 if it never did. */
  readonly originIndex: LogIndex;
  /** In an encrypted archive, that node's `StoreEncryption.salt`. */
  readonly salt?: string | undefined;
  /** The last entry that the copy contains. */
  readonly index: LogIndex;
  readonly term: Term;
  /** CRC-32 of that entry's payload, which ties the copy to one history. Null if unknown. */
  readonly entryChecksum: number | null;
  /** Log time of that entry, in milliseconds since the epoch. */
  readonly timeMs: number;
  /** If present, earlier points cannot be restored from this copy, because a named database has later entries. */
  readonly through?: PackEnd;
  /** When the copy was archived. */
  readonly madeAtMs: number;
  readonly bytes: number;
  /** Hex-encoded SHA-256 of the database file and of each piece. */
  readonly sha256: string;
  readonly pieces: readonly string[];
  /** Stored size of each piece, so that a listing can detect truncation. */
  readonly pieceBytes: readonly number[];
  /** The store's version of each piece, so that a listing can detect an overwrite. */
  readonly pieceVersions: readonly string[];
  /** Digest of the stored values (`readFileContent(path).digest`). Other nodes have not confirmed it. */
  readonly contentDigest: string;
  /** Null if the archive has every entry between the previous copy and this one. */
  readonly missing: MissingEntries | null;
}

/** The manifest fields that cannot be derived from the snapshot itself. */
export type BaseFacts = Pick<
  BaseManifest,
  | "cluster"
  | "node"
  | "originIndex"
  | "salt"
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
  through: v.optional(v.object({ index: v.number(), timeMs: v.number() })),
  pieces: v.array(v.string()),
  pieceBytes: v.array(v.number()),
  pieceVersions: v.array(v.string()),
});

export function baseFolder({
  index,
  sha256,
  node,
  salt,
}: Pick<BaseManifest, "index" | "sha256" | "node" | "salt">): string {
  const digest =
    salt === undefined ? sha256 : createHmac("sha256", salt).update(sha256).digest("hex");
  return `${indexText(index)}-${digest.slice(0, DIGEST_DIGITS)}-${node}`;
}

/** Whether the node that made a copy has since replaced its database, for example after diverging from the majority. */
export function isReplaced(
  copy: BaseManifest,
  later: Pick<BaseManifest, "node" | "originIndex">,
): boolean {
  return later.node === copy.node && later.originIndex > copy.originIndex;
}

export function pieceName(piece: number): string {
  return `${String(piece + 1).padStart(5, "0")}.gz`;
}

/** Uploads all pieces of a copy. @returns the manifest, which the caller must still publish */
export async function writePieces(
  copy: OutgoingSnapshot,
  facts: BaseFacts,
  put: (folder: string, name: string, content: Uint8Array) => Promise<string>,
): Promise<BaseManifest> {
  const { index, term, bytes, digest: sha256, timeMs = 0, through } = copy.manifest;
  const folder = baseFolder({ index, sha256, node: facts.node, salt: facts.salt });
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
  return { balsa: "base", version: VERSION, ...rest, ...(through && { through }), ...facts };
}

async function readPiece(copy: OutgoingSnapshot, from: number, bytes: number): Promise<Buffer> {
  const parts: Uint8Array[] = [];
  for (let read = 0; read < bytes; ) {
    const length = Math.min(MIB, bytes - read);
    const part = await completed<Uint8Array>((done) => copy.read(from + read, length, done));
    if (part.length === 0) throw new Error("the copy of the database is truncated");
    parts.push(part);
    read += part.length;
  }
  return Buffer.concat(parts);
}

/** Serializes a manifest with a checksum, because a corrupted digit would still be valid JSON. */
export function encodeManifest(manifest: BaseManifest): Buffer {
  const checksum = checksumOf(manifest);
  return Buffer.from(`${JSON.stringify({ ...manifest, checksum }, null, 1)}\n`);
}

function checksumOf(manifest: BaseManifest): string {
  return createHash("sha256").update(JSON.stringify(manifest)).digest("hex");
}

/** Parses a manifest. @throws OtherFormat, or Error if it is damaged or belongs to a different folder */
export function decodeManifest(cluster: string, folder: string, content: Buffer): BaseManifest {
  const stored = JSON.parse(content.toString()) as BaseManifest & { readonly checksum: string };
  const { checksum, ...manifest } = stored;
  if (checksum !== checksumOf(manifest)) throw new Error("its content is damaged");
  if (manifest.version !== VERSION) throw new OtherFormat(manifest.version, VERSION);
  const [issue] = v.safeParse(MANIFEST, manifest, { abortEarly: true }).issues ?? [];
  if (issue !== undefined)
    throw new Error(`its field ${v.getDotPath(issue)} is missing or invalid`);
  if (manifest.cluster !== cluster || baseFolder(manifest) !== folder) {
    throw new Error(`it describes a different copy, from cluster ${manifest.cluster}`);
  }
  return manifest;
}

/** Decompresses a piece. @throws Error if it does not match its digest in the manifest */
export async function decodePiece(
  manifest: BaseManifest,
  at: number,
  content: Buffer,
): Promise<Buffer> {
  const piece = await decompress(content, { chunkSize: MIB });
  if (createHash("sha256").update(piece).digest("hex") === manifest.pieces[at]) return piece;
  throw new Error(`${pieceName(at)} is damaged`);
}

/** Downloads the pieces of a database file in order. @throws Error if a piece or the whole file does not match its digest */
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
    throw new Error("the database does not match its manifest");
  }
}
