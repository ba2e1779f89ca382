/** Writes base copies as 0.2.0 and 0.3.0 did: in full, with gzip, and without a page map. */

import { onTestFinished, vi } from "vitest";
import { baseFolder, GZIP_VERSION, pieceName } from "../../src/archive/base-copy.ts";
import * as writer from "../../src/archive/base-writer.ts";
import { compress, decompressPiece } from "../../src/archive/compression.ts";

const { writePieces } = writer;

/** Makes the archivers write this format, or the current one again. Call it inside a test. */
export function useGzipCopies(isOn: boolean): void {
  const spy = vi.spyOn(writer, "writePieces");
  if (!isOn) return spy.mockRestore();
  spy.mockImplementation(writeGzipPieces);
  onTestFinished(() => spy.mockRestore());
}

const writeGzipPieces: typeof writePieces = async (copy, check, facts, put) => {
  const stored = new Map<string, Uint8Array>();
  const full = await writePieces(copy, check, facts, async (_folder, name, content) => {
    stored.set(name, content);
    return "";
  });
  const pieces = full.pieces.slice(0, full.pieces.length - full.mapPieces);
  const manifest = { ...full, version: GZIP_VERSION, pieces, mapPieces: 0 };
  const [pieceBytes, pieceVersions]: [number[], string[]] = [[], []];
  for (const at of pieces.keys()) {
    const content = await compress(await decompressPiece(stored.get(pieceName(at, full.version))!));
    pieceBytes.push(content.length);
    pieceVersions.push(await put(baseFolder(manifest), pieceName(at, GZIP_VERSION), content));
  }
  return { ...manifest, pieceBytes, pieceVersions };
};
