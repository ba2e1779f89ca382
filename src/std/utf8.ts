/**
 * Strict UTF-8 decoding for files and input. Node's default decoding silently replaces invalid
 * bytes with U+FFFD.
 */

import { isUtf8 } from "node:buffer";

const NEWLINE = 0x0a;

/** Converting a file that is partly UTF-8 would corrupt that part. */
const ADVICE = "correct that line, or convert the file only if all of it is in another encoding";

/**
 * Decodes bytes as UTF-8.
 *
 * @param note a further sentence for the error
 * @throws Error naming the source (`name`) and the first invalid line
 */
export function decodeUtf8(bytes: Buffer, name: string, firstLine = 1, note = ""): string {
  if (isUtf8(bytes)) return bytes.toString();
  const lines = bytes.toString("latin1").split("\n");
  const line = firstLine + lines.findIndex((text) => !isUtf8(Buffer.from(text, "latin1")));
  throw new Error(`line ${line} of ${name} is not UTF-8: ${ADVICE}${note && `. ${note}`}`);
}

/**
 * Yields lines without the trailing line feed. Carriage returns are kept, because they may be part
 * of a string.
 * @throws the same error as `decodeUtf8`
 */
export async function* utf8Lines(
  source: AsyncIterable<Buffer>,
  name: string,
  note = "",
): AsyncGenerator<string> {
  let pending: Buffer[] = [];
  let line = 1;
  for await (let piece of source) {
    for (let end = piece.indexOf(NEWLINE); end >= 0; end = piece.indexOf(NEWLINE)) {
      yield decodeUtf8(Buffer.concat([...pending, piece.subarray(0, end)]), name, line++, note);
      pending = [];
      piece = piece.subarray(end + 1);
    }
    if (piece.length > 0) pending.push(piece);
  }
  if (pending.length > 0) yield decodeUtf8(Buffer.concat(pending), name, line, note);
}
