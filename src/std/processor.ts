/**
 * Identifies the processor and the C library, which determine how floating-point results are
 * rounded.
 */

let own: string | null = null;

/** Returns the CPU architecture and C library, for example `x64 glibc`. */
export function processorAndLibrary(): string {
  own ??= `${process.arch} ${cLibrary()}`;
  return own;
}

function cLibrary(): string {
  if (process.platform !== "linux") return process.platform;
  const { header } = process.report.getReport() as { header: { glibcVersionRuntime?: string } };
  return header.glibcVersionRuntime === undefined ? "musl" : "glibc";
}
