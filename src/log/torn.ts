/**
 * Distinguishes a torn write from corruption.
 *
 * A batch is written in one operation, over zeros. After a power cut, any subset of its 512-byte
 * sectors may be stored, and the others are still zero. Such a batch was never acknowledged and is
 * removed. An acknowledged batch must never be removed, no matter which of its bits have flipped.
 * The two cases can be distinguished for these reasons:
 *
 *   1. Segments are filled with zeros before use, and each byte is written once. The remains of a
 *      torn write are durably overwritten with zeros before anything else is written there.
 *   2. The batch header lies in one sector, so it is intact or all zero. It contains the length of
 *      the batch.
 *   3. Each sector of a batch contains at least LEAST_NON_ZERO nonzero bytes. If the payloads would
 *      leave fewer (as with a blob of zeros), they are XORed with a mask derived from the segment's
 *      random id, which no client can predict.
 *   4. A batch is written after the previous one is durable, and is chained to it.
 *
 * What may follow the last valid batch:
 *
 *   header       sectors after it      body CRC   later batch or segment   result
 *   zero         zero                             no                       end of the log
 *   zero         some not zero                    no                       torn
 *   zero                                          yes                      corruption
 *   not zero, wrong CRC                                                    corruption (2)
 *   intact       any                   right                               a valid batch
 *   intact       one is all zero       wrong      no                       torn (3)
 *   intact       one is all zero       wrong      yes                      corruption (4)
 *   intact       none is all zero      wrong                               corruption (2, 3)
 *
 * Limitations: if a disk loses whole sectors of the last acknowledged batch, and they read as
 * zeros, the batch looks torn. A sector with neither its old nor its new bytes after a power cut
 * looks like corruption. A complete last batch is kept even if it was never acknowledged.
 */

const SECTOR_BYTES = 512;
/**
 * With this many nonzero bytes, a flipped bit or even three lost bytes cannot make a sector look
 * unwritten.
 */
const LEAST_NON_ZERO = 4;

const ZEROS = Buffer.alloc(64 * 1024);

export function isZero(bytes: Buffer, from: number, to: number): boolean {
  for (let at = from; at < to; at += ZEROS.length) {
    const end = Math.min(to, at + ZEROS.length);
    if (ZEROS.compare(bytes, at, end, 0, end - at) !== 0) return false;
  }
  return true;
}

/**
 * Returns the offset just after the last nonzero byte in bytes[from .. to), or `from` if all of
 * them are zero.
 */
export function lastNonZero(bytes: Buffer, from: number, to: number): number {
  let end = to;
  for (const step of [ZEROS.length, SECTOR_BYTES, 1]) {
    while (end - step >= from && isZero(bytes, end - step, end)) end -= step;
  }
  return end;
}

/**
 * Whether `visit` returns true for any sector's slice of bytes[from .. to), which starts at
 * `fileOffset` in the file.
 */
function someSector(
  from: number,
  to: number,
  fileOffset: number,
  visit: (from: number, to: number) => boolean,
): boolean {
  let at = from;
  while (at < to) {
    const inSector = (fileOffset + at - from) % SECTOR_BYTES;
    const end = Math.min(to, at + SECTOR_BYTES - inSector);
    if (visit(at, end)) return true;
    at = end;
  }
  return false;
}

/** Whether any sector contains fewer than LEAST_NON_ZERO nonzero bytes. */
export function hasThinSector(
  bytes: Buffer,
  from: number,
  to: number,
  fileOffset: number,
): boolean {
  return someSector(from, to, fileOffset, (start, end) => {
    let found = 0;
    for (let at = start; at < end; at += 1) {
      if (bytes[at] === 0) continue;
      found += 1;
      if (found === LEAST_NON_ZERO) return false;
    }
    return true;
  });
}

/** Whether any sector is all zeros, which means that it was never written. */
export function hasZeroSector(
  bytes: Buffer,
  from: number,
  to: number,
  fileOffset: number,
): boolean {
  return someSector(from, to, fileOffset, (start, end) => isZero(bytes, start, end));
}

/** Returns the bytes of mask `number`, from 1 to 255. The mask is repeated over the payload. */
export function maskOf(segmentId: number, number: number): Uint8Array {
  const mask = new Uint8Array(SECTOR_BYTES);
  let state = ((segmentId % 0x1_0000_0000) ^ Math.imul(number, 0x9e3779b1)) | 0;
  let other = (Math.floor(segmentId / 0x1_0000_0000) ^ Math.imul(number, 0x85ebca6b)) | 0;
  for (let at = 0; at < mask.length; at += 1) {
    state = (Math.imul(state ^ (state >>> 15), 0x2c1b3c6d) + 0x6d2b79f5) | 0;
    other = (Math.imul(other ^ (other >>> 13), 0x297a2d39) + 0x1b873593) | 0;
    mask[at] = (state >>> 24) ^ (other >>> 16);
  }
  return mask;
}

/** XORs a payload with a mask, which either masks or unmasks it. */
export function applyMask(payload: Uint8Array, mask: Uint8Array): void {
  for (let i = 0; i < payload.length; i += 1) {
    payload[i] = (payload[i] as number) ^ (mask[i % mask.length] as number);
  }
}
