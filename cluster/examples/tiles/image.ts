/** Renders the Mandelbrot set in grayscale tiles, and combines them into a PNG file. */

import { crc32, deflateSync } from "node:zlib";

export const COLUMNS = 12;
export const ROWS = 8;
/** The width and height of a tile, in pixels. */
const SIZE = 100;
const ITERATIONS_MAX = 1_000;

export interface Tile {
  readonly x: number;
  readonly y: number;
}

export function render({ x, y }: Tile): Uint8Array {
  const scale = 3.3 / (COLUMNS * SIZE);
  return Uint8Array.from({ length: SIZE * SIZE }, (_, at) => {
    const re = (x * SIZE + (at % SIZE)) * scale - 2.3;
    const im = ((y - ROWS / 2) * SIZE + Math.floor(at / SIZE)) * scale;
    let [a, b] = [0, 0];
    for (let count = 1; count < ITERATIONS_MAX; count += 1) {
      const next = a * a - b * b + re;
      b = 2 * a * b + im;
      a = next;
      if (a * a + b * b > 4) return Math.min(255, 50 * Math.log(count));
    }
    return 0;
  });
}

export function toPng(tiles: readonly (Tile & { readonly pixels: Uint8Array })[]): Buffer {
  // Each line begins with a filter type, which stays 0.
  const lineBytes = 1 + COLUMNS * SIZE;
  const lines = Buffer.alloc(lineBytes * ROWS * SIZE);
  for (const { x, y, pixels } of tiles) {
    for (let line = 0; line < SIZE; line += 1) {
      const start = (y * SIZE + line) * lineBytes + 1 + x * SIZE;
      lines.set(pixels.subarray(line * SIZE, (line + 1) * SIZE), start);
    }
  }
  const header = [uint32(COLUMNS * SIZE), uint32(ROWS * SIZE), Buffer.of(8, 0, 0, 0, 0)];
  return Buffer.concat([
    Buffer.from("\x89PNG\r\n\x1a\n", "latin1"),
    chunk("IHDR", Buffer.concat(header)),
    chunk("IDAT", deflateSync(lines)),
    chunk("IEND", Buffer.alloc(0)),
  ]);
}

function chunk(type: string, data: Buffer): Buffer {
  const body = Buffer.concat([Buffer.from(type), data]);
  return Buffer.concat([uint32(data.length), body, uint32(crc32(body))]);
}

function uint32(value: number): Buffer {
  const bytes = Buffer.alloc(4);
  bytes.writeUInt32BE(value);
  return bytes;
}
