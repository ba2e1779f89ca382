/** Builds HTTP/2 frames by hand, to send things that no library would. */

export const PREFACE = Buffer.from("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "latin1");
export const TYPES = {
  ...{ data: 0, headers: 1, priority: 2, reset: 3, settings: 4, push: 5, ping: 6, goAway: 7 },
  ...{ windowUpdate: 8, continuation: 9 },
};
export const END_STREAM = 1;
export const END_HEADERS = 4;
/** The largest payload that the default settings allow. */
export const FRAME_BYTES = 16_384;

export function frame(type: number, flags: number, stream: number, payload: Buffer): Buffer {
  const header = Buffer.alloc(9);
  header.writeUIntBE(payload.length, 0, 3);
  header.writeUInt8(type, 3);
  header.writeUInt8(flags, 4);
  header.writeUInt32BE(stream >>> 0, 5);
  return Buffer.concat([header, payload]);
}

export function uint32(...values: readonly number[]): Buffer {
  const bytes = Buffer.alloc(values.length * 4);
  for (const [at, value] of values.entries()) bytes.writeUInt32BE(value >>> 0, at * 4);
  return bytes;
}

/** @param values pairs of identifier and value */
export function settings(...values: readonly (readonly [number, number])[]): Buffer {
  const payload = values.map(([id, value]) => Buffer.concat([Buffer.from([0, id]), uint32(value)]));
  return frame(TYPES.settings, 0, 0, Buffer.concat(payload));
}

/** Encodes an HPACK string without Huffman coding. */
function text(value: string): Buffer {
  const bytes = Buffer.from(value, "latin1");
  if (bytes.length < 127) return Buffer.concat([Buffer.from([bytes.length]), bytes]);
  const length = [127];
  let rest = bytes.length - 127;
  for (; rest >= 128; rest = Math.floor(rest / 128)) length.push((rest % 128) | 128);
  return Buffer.concat([Buffer.from([...length, rest]), bytes]);
}

/** @param kind 0 for a literal without indexing, or 0x40 to add the header to the dynamic table */
export function header(name: string, value: string, kind = 0): Buffer {
  return Buffer.concat([Buffer.from([kind]), text(name), text(value)]);
}

export function callHeaders(path: string, token?: string): Buffer {
  return Buffer.concat([
    header(":method", "POST"),
    header(":scheme", "https"),
    header(":path", path),
    header(":authority", "localhost"),
    header("content-type", "application/grpc"),
    header("te", "trailers"),
    ...(token === undefined ? [] : [header("authorization", `Bearer ${token}`)]),
  ]);
}
