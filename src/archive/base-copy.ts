/**
 * The format of a base copy: an archived copy of the database that a restore starts from.
 *
 * A base copy is a folder named `<log index>-<digest>-<node>`. It holds the pieces of a pack
 * (`00001.br` and so on) and `manifest.json`, which is written last. A copy without a manifest is
 * ignored.
 *
 * Pieces are cut between databases, so that one database can be downloaded alone; only small
 * databases share a piece. If there are named databases, a further piece lists them, because nodes
 * read the manifest too often for a long list. The last pieces (`00001.map.br` and so on) are the
 * page map (page-map.ts).
 *
 * The pieces of an incremental copy have only the pages that differ from its parent's. Its map
 * locates the others in the earlier copies of its chain.
 */

import { createHash, createHmac, hash } from "node:crypto";
import * as v from "valibot";
import type { CheckedPart, PackEnd, PackPart } from "../ports/snapshot.ts";
import type { LogIndex, NodeId, Term } from "../raft/entry.ts";
import { decompress, decompressPiece } from "./compression.ts";
import type { EngineIdentity } from "./engine-identity.ts";
import { indexText, OtherFormat } from "./log-object.ts";

export const VERSION = 5;
/** The format of releases 0.2.0 and 0.3.0: full copies with gzip, and without a page map. */
export const GZIP_VERSION = 4;
export const MARKED_MAX = 100;
/** How long wrong values can exist before the daily content check finds them. */
const UNDETECTED_MS_MAX = 86_400_000;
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
  /**
   * How far the copies up to this one are ahead of a budget of one full copy a day, as the time
   * from `madeAtMs` until the budget has caught up.
   */
  readonly debtMs?: number;
  /** The folders of the earlier copies in its chain, from the full one on. A full copy has none. */
  readonly parents: readonly string[];
  readonly bytes: number;
  /** Hex-encoded SHA-256 of the pack and of each piece. */
  readonly sha256: string;
  readonly pieces: readonly string[];
  /** Stored size of each piece, so that a listing can detect truncation. */
  readonly pieceBytes: readonly number[];
  /** The store's version of each piece, so that a listing can detect an overwrite. */
  readonly pieceVersions: readonly string[];
  /**
   * The offset in the stored pages at which each of their pieces ends. In a full copy, that is the
   * offset in the pack.
   */
  readonly pieceEnds: readonly number[];
  /** How many of the pieces belong to the page map. */
  readonly mapPieces: number;
  /** The place of the catalog's pages among the stored pages. */
  readonly storedCatalog: PackPart;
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

const RANGE = v.object({ offset: v.number(), bytes: v.number() });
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
  ...v.entriesFromList(["node", "index", "term", "timeMs", "bytes", "mapPieces"], v.number()),
  ...v.entriesFromList(["cluster", "sha256"], v.string()),
  through: v.optional(v.object({ index: v.number(), timeMs: v.number() })),
  pieces: v.array(v.string()),
  pieceBytes: v.array(v.number()),
  pieceVersions: v.array(v.string()),
  pieceEnds: v.array(v.number()),
  main: PART,
  catalog: RANGE,
  storedCatalog: RANGE,
  // These become parts of keys.
  parents: v.array(v.pipe(v.string(), v.regex(/^\d{16}-[0-9a-f]+-\d+$/))),
  marked: v.array(PART),
});

/**
 * Returns the name of a copy's folder. It covers everything that determines the pieces, so that
 * another upload of the same pack never overwrites them with different ones.
 */
export function baseFolder(
  copy: Pick<BaseManifest, "version" | "index" | "sha256" | "parents" | "node" | "salt">,
): string {
  const { version, index, sha256, parents, node, salt } = copy;
  const content = version === GZIP_VERSION ? sha256 : hash("sha256", [sha256, ...parents].join());
  const digest =
    salt === undefined ? content : createHmac("sha256", salt).update(content).digest("hex");
  return `${indexText(index)}-${digest.slice(0, DIGEST_DIGITS)}-${node}`;
}

/** Returns the log index of the full copy that a copy builds on, or its own. */
export function chainStart({ parents: [full], index }: BaseManifest): LogIndex {
  return full === undefined ? index : Number.parseInt(full, 10);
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

/**
 * Whether a copy may have wrong values, because its node's next copy is of a replaced database. The
 * same goes for the node's copies from the day before such a copy.
 * @param copies all copies, sorted by index
 */
export function isSuspect(copy: BaseManifest, copies: readonly BaseManifest[]): boolean {
  let last = copy;
  for (const next of copies.filter(({ index }) => index > copy.index)) {
    if (isReplaced(last, next)) return true;
    if (next.node !== copy.node || next.madeAtMs - copy.madeAtMs >= UNDETECTED_MS_MAX) break;
    last = next;
  }
  return false;
}

/** Returns the name of a piece with pages, or with the list of the named databases. */
export function pieceName(piece: number, version = VERSION): string {
  return `${String(piece + 1).padStart(5, "0")}.${version === GZIP_VERSION ? "gz" : "br"}`;
}

export function mapPieceName(piece: number): string {
  return pieceName(piece).replace(".", ".map.");
}

/** Returns the name of any piece of a copy, by its position in `pieces`. */
export function nameOfPiece(manifest: BaseManifest, at: number): string {
  const start = mapStart(manifest);
  return at < start ? pieceName(at, manifest.version) : mapPieceName(at - start);
}

/** The inverse of `nameOfPiece`. */
export function pieceOfName(manifest: BaseManifest, name: string): number {
  return Number.parseInt(name, 10) - 1 + (name.includes(".map.") ? mapStart(manifest) : 0);
}

/** Returns the position in `pieces` of the first piece of the page map. */
export function mapStart({ pieces, mapPieces }: BaseManifest): number {
  return pieces.length - mapPieces;
}

/** Returns the size of a copy's own pieces. */
export function storedBytes({ pieceBytes }: BaseManifest): number {
  return pieceBytes.reduce((sum, bytes) => sum + bytes, 0);
}

export function hasNamed(manifest: BaseManifest): boolean {
  return mapStart(manifest) > manifest.pieceEnds.length;
}

/**
 * Whether every restore from a copy needs a range of its pack: the range overlaps the catalog, or
 * main is the only database.
 */
export function isEssential(manifest: BaseManifest, part: PackPart): boolean {
  return overlaps(part, manifest.catalog) || !hasNamed(manifest);
}

/**
 * Like `isEssential`, for a piece. The list of the named databases is essential too, and so is the
 * map of an incremental copy.
 * @param owner the copy in the chain that has the piece
 */
export function isEssentialPiece(manifest: BaseManifest, owner: BaseManifest, at: number): boolean {
  const [offset, end] = [owner.pieceEnds[at - 1] ?? 0, owner.pieceEnds[at]];
  if (end === undefined) return at < mapStart(owner) || owner.parents.length > 0;
  return overlaps({ offset, bytes: end - offset }, owner.storedCatalog) || !hasNamed(manifest);
}

function overlaps(one: PackPart, other: PackPart): boolean {
  return one.offset < other.offset + other.bytes && other.offset < one.offset + one.bytes;
}

/** Returns the ids of the databases that a copy is known to have in a damaged state. */
export function damagedIds({ marked }: BaseManifest): number[] {
  return marked.filter(({ check }) => check.kind === "damaged").map(({ id }) => id);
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
  const { checksum, ...fields } = stored;
  if (checksum !== checksumOf(fields)) throw new Error("its content is damaged");
  const { version, catalog } = fields;
  if (version !== VERSION && version !== GZIP_VERSION) throw new OtherFormat(version, VERSION);
  const manifest =
    version === VERSION ? fields : { ...fields, parents: [], mapPieces: 0, storedCatalog: catalog };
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
  const piece = await (manifest.version === GZIP_VERSION ? decompress : decompressPiece)(content);
  if (createHash("sha256").update(piece).digest("hex") === manifest.pieces[at]) return piece;
  throw new Error(`${nameOfPiece(manifest, at)} is damaged`);
}
