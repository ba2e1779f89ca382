/**
 * The markers of published images, with which a listing can reveal that an image has been lost
 * (docs/decisions/backups.md#status).
 *
 * A marker is named `<log time>-<image>-<versions>`. The marker `complete` states that the nodes
 * mark every image, which those of 0.4.0 did not. Without it, only the log names the images.
 */

import type { Entry, LogIndex } from "../raft/entry.ts";
import type { Image } from "../wire/generated/messages.ts";
import { COMMAND } from "../wire/generated/tags.ts";
import { type PublishedImage, parseImageName } from "../wire/image-codec.ts";
import { decodeCommand } from "../wire/log-codec.ts";
import type { Archive } from "./archive.ts";
import { type ArchiveCoverage, rangesOfCopies, type Unrestorable } from "./coverage.ts";
import { imageProblem, isUnchanged } from "./image.ts";
import { indexText } from "./log-object.ts";
import { fetchObjects } from "./log-reader.ts";

/** It sorts after the other markers. */
export const ALL_MARKED = "complete";

export function markOf({ timeMs, name, versions }: PublishedImage): string {
  return `${indexText(timeMs)}-${name}-${versions}`;
}

/** The inverse of `markOf`. Returns null for any other text. */
export function parseMark(mark: string): PublishedImage | null {
  const [, time, name = "", versions = ""] = /^(\d{16})-(.{33})-(\w*)$/.exec(mark) ?? [];
  return parseImageName(name) === null ? null : { timeMs: Number(time), name, versions };
}

/**
 * Returns the ranges in which a database cannot be restored because its image is lost. It reads the
 * log and an image only if that image's objects are not the uploaded ones.
 * @throws a store error
 */
export async function findLostImages(
  archive: Archive,
  { parts }: Pick<ArchiveCoverage, "parts">,
): Promise<Unrestorable[]> {
  const [base, end] = [parts[0]?.bases[0], parts.at(-1)?.last ?? 0];
  if (base === undefined) return [];
  const marks = await archive.imageMarks(indexText(base.timeMs));
  const found: Publication[] = [];
  if (marks.includes(ALL_MARKED)) {
    const published = marks.flatMap((mark) => parseMark(mark) ?? []);
    const stored = await imagesAmong(archive, published);
    const changed = published.filter(
      ({ name, versions }) => !isUnchanged(stored.get(name), versions),
    );
    for (const { name } of changed) {
      const after = Math.max(base.index, parseImageName(name)?.index ?? 0);
      for await (const one of publications(archive, after, end)) {
        if (one.image.name !== name) continue;
        found.push(one);
        break;
      }
    }
  } else {
    for await (const one of publications(archive, base.index, end)) found.push(one);
  }
  const stored = await imagesAmong(
    archive,
    found.map(({ image }) => image),
  );
  const lost: Unrestorable[] = [];
  for (const { index, database, image } of found) {
    // A restore from a later copy does not need the image.
    const range = parts.flatMap(rangesOfCopies).findLast(({ base }) => base < index);
    if (range === undefined || range.last < index) continue;
    if (isUnchanged(stored.get(image.name), image.versions)) continue;
    // All versions change when an archive is copied.
    const reason = await imageProblem(archive, image);
    const first = Math.max(index, range.first);
    if (reason !== null) lost.push({ database, first, last: range.last, reason });
  }
  return lost;
}

async function imagesAmong(archive: Archive, images: readonly { readonly name: string }[]) {
  const [first] = images.map(({ name }) => name).sort();
  return first === undefined ? new Map<string, never>() : archive.images(first);
}

/** A log entry that has published an image. */
export interface Publication {
  readonly index: LogIndex;
  readonly timeMs: number;
  readonly database: string;
  readonly image: Image;
}

export function publicationsIn(entries: readonly Entry[]): Publication[] {
  return entries.flatMap(({ index, kind, payload }) => {
    // Most commands lack the first byte of the catalog action's tag, and need not be decoded.
    if (kind !== "command" || !payload.includes(COMMAND.catalog)) return [];
    const { action, timeMs } = decodeCommand(payload);
    const change = action.kind === "catalog" ? action.change : undefined;
    return change?.image ? [{ index, timeMs, database: change.name, image: change.image }] : [];
  });
}

async function* publications(
  archive: Archive,
  after: LogIndex,
  until: LogIndex,
): AsyncGenerator<Publication> {
  // Objects may overlap.
  const seen = new Set<LogIndex>();
  for await (const object of fetchObjects(archive, new Map(), after, { until })) {
    for (const one of publicationsIn(object.entries())) {
      if (one.index > after && !seen.has(one.index)) yield one;
      seen.add(one.index);
    }
  }
}
