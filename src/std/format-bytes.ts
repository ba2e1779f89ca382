/** Formats sizes for people. */

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

/** Returns a size such as `100 B`, `12 KiB` or `3.0 GiB`. A negative size counts as 0. */
export function formatBytes(bytes: number): string {
  const size = Math.max(0, bytes);
  const power = Math.min(UNITS.length - 1, Math.floor(Math.log2(Math.max(1, size)) / 10));
  return `${(size / 1024 ** power).toFixed(power < 2 ? 0 : 1)} ${UNITS[power]}`;
}
