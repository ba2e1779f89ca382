/**
 * The format of a base copy: an archived copy of the database that a restore starts from.
 *
 * A base copy is a folder named `<log index>-<digest>-<node>`. It holds the pieces of a pack
 * (`00001.gz` and so on) and `manifest.json`, which is written last. A copy without a manifest is
 * ignored.
 *
 * Pieces are cut between databases, so that one database can be downloaded alone; only small
 * databases share a piece. If there are named databases, a last piece lists them, because nodes
 * read the manifest too often for a long list.
 */

import { createHash, createHmac } from "node:crypto";
import * as v from "valibot";
import type {
  CheckedPart,
  CopyCheck,
  OutgoingSnapshot,
  PackEnd,
  PackPart,
} from "../ports/snapshot.ts";
import type { LogIndex, NodeId, Term } from "../raft/entry.ts";
import { completed } from "../std/completed.ts";
import { invariant } from "../std/invariant.ts";
import { compress, decompress } from "./compression.ts";
import type { EngineIdentity } from "./engine-identity.ts";
import { indexText, OtherFormat } from "./log-object.ts";

const VERSION = 4;
const MIB = 1024 * 1024;
const PIECE_BYTES = 8 * MIB;
/** Maximum size of a piece with several databases. */
const SHARED_PIECE_BYTES = MIB;
const MARKED_MAX = 100;
const DIGEST_DIGITS = 16;

/**
 * Entries that were never archived or were lost, from `first` up to the base copy that declares
 * them.
 */
export interface MissingEntries {
  readonly first: LogIndex;
  readonly reason: string;
}

/**
 * Describes a base copy. Its engine applies to subsequent entries until an entry specifies a
 * different engine.
 */
export interface BaseManifest extends EngineIdentity {
  readonly balsa: "base";
  readonly version: number;
  readonly cluster: string;
  /**
   * The node that made the copy. Only that node writes to the folder or cleans up after a failed
   * upload.
   */
  readonly node: NodeId;
  /**
   * The log index at which that node last fetched its database from another node, as in a repair; 0
   * if it never did.
   */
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
  /**
   * If present, earlier points cannot be restored from this copy, because a database has later
   * entries.
   */
  readonly through?: PackEnd;
  /** When the copy was archived. */
  readonly madeAtMs: number;
  readonly bytes: number;
  /** Hex-encoded SHA-256 of the pack and of each piece. */
  readonly sha256: string;
  readonly pieces: readonly string[];
  /** Stored size of each piece, so that a listing can detect truncation. */
  readonly pieceBytes: readonly number[];
  /** The store's version of each piece, so that a listing can detect an overwrite. */
  readonly pieceVersions: readonly string[];
  /**
   * The offset in the pack at which each piece ends, except for the piece that lists the named
   * databases.
   */
  readonly pieceEnds: readonly number[];
  /** The place of main and the result of its check. Other nodes have not confirmed its digest. */
  readonly main: CheckedPart;
  readonly catalog: PackPart;
  /**
   * The first hundred databases that are damaged or were not checked, starting with the damaged
   * ones.
   */
  readonly marked: readonly CheckedPart[];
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
  | "missing"
  | keyof EngineIdentity
>;

const PART = v.object({
  ...v.entriesFromList(["id", "offset", "bytes"], v.number()),
  name: v.string(),
  check: v.object({ kind: v.picklist(["intact", "damaged", "unchecked"]) }),
});

/**
 * The fields that locate and verify a copy. The checksum detects corruption, but not a manifest
 * that was written incorrectly.
 */
const MANIFEST = v.object({
  ...v.entriesFromList(["node", "index", "term", "timeMs", "bytes"], v.number()),
  ...v.entriesFromList(["cluster", "sha256"], v.string()),
  through: v.optional(v.object({ index: v.number(), timeMs: v.number() })),
  pieces: v.array(v.string()),
  pieceBytes: v.array(v.number()),
  pieceVersions: v.array(v.string()),
  pieceEnds: v.array(v.number()),
  main: PART,
  catalog: v.object({ offset: v.number(), bytes: v.number() }),
  marked: v.array(PART),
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

/**
 * Whether the node that made a copy has since replaced its database, for example after diverging
 * from the majority.
 */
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
  { catalog, databases }: Omit<CopyCheck, "engineVersion">,
  facts: BaseFacts,
  put: (folder: string, name: string, content: Uint8Array) => Promise<string>,
): Promise<BaseManifest> {
  const { index, term, bytes, digest: sha256, timeMs = 0, through } = copy.manifest;
  const folder = baseFolder({ index, sha256, node: facts.node, salt: facts.salt });
  const pieces: string[] = [];
  const pieceBytes: number[] = [];
  const pieceVersions: string[] = [];
  const store = async (piece: Buffer) => {
    const stored = await compress(piece);
    pieceVersions.push(await put(folder, pieceName(pieces.length), stored));
    pieceBytes.push(stored.length);
    pieces.push(createHash("sha256").update(piece).digest("hex"));
  };
  const [main, ...named] = databases;
  invariant(main !== undefined, "a pack has a database");
  const pieceEnds = cutPieces([main, catalog, ...named]);
  for (const [at, end] of pieceEnds.entries()) {
    const from = pieceEnds[at - 1] ?? 0;
    await store(await readPiece(copy, from, end - from));
  }
  if (named.length > 0) await store(Buffer.from(JSON.stringify(named)));
  const marked = ["damaged", "unchecked"]
    .flatMap((kind) => databases.filter(({ check }) => check.kind === kind))
    .slice(0, MARKED_MAX);
  const parts = { pieces, pieceBytes, pieceVersions, pieceEnds, main, catalog, marked };
  const rest = { index, term, timeMs, bytes, sha256, ...parts };
  return { balsa: "base", version: VERSION, ...rest, ...(through && { through }), ...facts };
}

/** Returns the offsets at which the pieces end. The parts must follow each other without gaps. */
function cutPieces(parts: readonly PackPart[]): number[] {
  const ends: number[] = [];
  let [start, end] = [0, 0];
  const cut = (at: number) => {
    if (at > start) ends.push(at);
    start = at;
  };
  for (const { offset, bytes } of parts) {
    end = offset + bytes;
    if (end - start > SHARED_PIECE_BYTES) cut(offset);
    while (end - start > PIECE_BYTES) cut(start + PIECE_BYTES);
  }
  cut(end);
  return ends;
}

/**
 * Whether every restore from a copy needs a range of its pack: the range overlaps the catalog, or
 * main is the only database.
 */
export function isEssential(
  { pieces, pieceEnds, catalog }: BaseManifest,
  { offset, bytes }: PackPart,
): boolean {
  const hasCatalog = offset < catalog.offset + catalog.bytes && catalog.offset < offset + bytes;
  return hasCatalog || pieces.length === pieceEnds.length;
}

/** Like `isEssential`, for a piece. The piece that lists the named databases is essential too. */
export function isEssentialPiece(manifest: BaseManifest, at: number): boolean {
  const [offset, end] = [manifest.pieceEnds[at - 1] ?? 0, manifest.pieceEnds[at]];
  return end === undefined || isEssential(manifest, { offset, bytes: end - offset });
}

/** Returns the ids of the databases that a copy is known to have in a damaged state. */
export function damagedIds({ marked }: BaseManifest): number[] {
  return marked.filter(({ check }) => check.kind === "damaged").map(({ id }) => id);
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

/**
 * Parses a manifest.
 * @throws OtherFormat, or Error if it is damaged or belongs to a different folder
 */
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
  const piece = await decompress(content);
  if (createHash("sha256").update(piece).digest("hex") === manifest.pieces[at]) return piece;
  throw new Error(`${pieceName(at)} is damaged`);
}

/**
 * Reads parts of a base copy. It downloads only their pieces, and each only once if the parts are
 * read in order.
 */
export class BaseReader {
  readonly #manifest: BaseManifest;
  readonly #download: (at: number) => Promise<Buffer>;
  #last: { readonly at: number; readonly piece: Promise<Buffer> } | null = null;

  /** @param download returns a decoded piece */
  constructor(manifest: BaseManifest, download: (at: number) => Promise<Buffer>) {
    this.#manifest = manifest;
    this.#download = download;
  }

  async named(): Promise<CheckedPart[]> {
    const { pieces, pieceEnds } = this.#manifest;
    if (pieces.length === pieceEnds.length) return [];
    return JSON.parse((await this.#download(pieceEnds.length)).toString());
  }

  /**
   * Returns all databases that are damaged in the copy. It downloads their list only if the
   * manifest has no room for them.
   */
  async damaged(): Promise<CheckedPart[]> {
    const { main, marked } = this.#manifest;
    const isListed = damagedIds(this.#manifest).length < MARKED_MAX;
    const parts = isListed ? marked : [main, ...(await this.named())];
    return parts.filter(({ check }) => check.kind === "damaged");
  }

  async *read({ offset, bytes }: PackPart): AsyncGenerator<Buffer> {
    const { pieceEnds } = this.#manifest;
    for (let from = offset; from < offset + bytes; ) {
      const at = pieceEnds.findIndex((end) => end > from);
      if (this.#last?.at !== at) this.#last = { at, piece: this.#download(at) };
      const start = pieceEnds[at - 1] ?? 0;
      const some = (await this.#last.piece).subarray(from - start, offset + bytes - start);
      if (some.length === 0) throw new Error("the copy does not match its manifest");
      from += some.length;
      yield some;
    }
  }
}
