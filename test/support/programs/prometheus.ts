/** Unpacks Debian's Prometheus into a directory for tests, without installing anything. */

import { execFileSync } from "node:child_process";
import { readdirSync } from "node:fs";
import { join } from "node:path";

export interface Prometheus {
  /** Paths of the two programs. */
  readonly server: string;
  readonly promtool: string;
}

export function downloadPrometheus(dir: string): Prometheus {
  const run = (program: string, ...argv: string[]) =>
    execFileSync(program, argv, { cwd: dir, stdio: "pipe", timeout: 120_000 });
  try {
    run("apt-get", "download", "prometheus");
  } catch (error) {
    // The package lists may be missing, and only root can download them.
    if (process.getuid?.() !== 0) throw error;
    run("apt-get", "update");
    run("apt-get", "download", "prometheus");
  }
  const [file = ""] = readdirSync(dir).filter((name) => name.endsWith(".deb"));
  run("dpkg-deb", "-x", file, ".");
  return { server: join(dir, "usr/bin/prometheus"), promtool: join(dir, "usr/bin/promtool") };
}
