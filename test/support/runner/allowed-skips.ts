/**
 * The only reasons for which a test may be skipped. Any other skip fails the run (reporter.ts).
 *
 * A test declares what it needs with a tag, as in `test("…", { tags: ["root"] }, …)`. The only
 * valid reasons are the platform, the user's privileges, and a missing program or history. A failed
 * download or compilation must fail the tests that need it.
 */

import { spawnSync } from "node:child_process";
import { existsSync, mkdtempSync, rmSync, statSync, utimesSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { PREVIOUS_RELEASE, REPOSITORY } from "../../releases/previous-commit.ts";

const isLinux = process.platform === "linux";

/** Debian installs servers in /usr/sbin, which only root has in its PATH. */
export const PROGRAM_PATH = `${process.env["PATH"]}:/usr/sbin`;

export const ALLOWED_SKIPS = [
  { name: "linux", description: "needs /proc or prlimit, which only Linux has", skip: !isLinux },
  {
    name: "power-cut",
    description: "needs LD_PRELOAD on Linux, and a file system that keeps birth times",
    skip: !isLinux || !keepsBirthTimes(),
  },
  {
    name: "root",
    description: "needs the right to mount file systems and to create network namespaces",
    skip: spawnSync("unshare", ["--mount", "--net", "true"]).status !== 0,
  },
  {
    name: "history",
    description: "needs the previous release's commit, which a shallow clone lacks",
    skip:
      spawnSync("git", ["cat-file", "-e", PREVIOUS_RELEASE.commit], { cwd: REPOSITORY }).status !==
      0,
  },
  needsProgram("openssl", "to check certificates"),
  needsProgram("systemd-analyze", "to check the systemd unit"),
  needsProgram("zsh", "to check its completion"),
  needsProgram("fish", "to check its completion"),
  needsProgram("chromium-headless-shell", "to test the console"),
  needsProgram("haproxy", "to test a load balancer", PROGRAM_PATH),
  {
    name: "nginx",
    description: "needs Debian's nginx with its stream module to test a load balancer",
    skip: !["/usr/sbin/nginx", "/usr/lib/nginx/modules/ngx_stream_module.so"].every(existsSync),
  },
  needsProgram("go", "to run Porcupine"),
  needsProgram("apt-get", "to download Prometheus"),
  needsProgram("micromamba", "to download an S3 server, Helm and actionlint"),
];

/** Vitest merges the options of a test's tags, so a `skip: false` would cancel another's skip. */
export const TAGS = ALLOWED_SKIPS.map((tag) => (tag.skip ? tag : { name: tag.name }));

function needsProgram(name: string, purpose: string, PATH = process.env["PATH"]) {
  const skip = spawnSync("sh", ["-c", `command -v ${name}`], { env: { PATH } }).status !== 0;
  return { name, description: `needs the program ${name} ${purpose}`, skip };
}

/** On file systems without birth times, Node reports the time of the last change instead. */
function keepsBirthTimes(): boolean {
  const dir = mkdtempSync(join(tmpdir(), "balsa-birth-"));
  const birth = () => statSync(dir, { bigint: true }).birthtimeNs;
  const before = birth();
  utimesSync(dir, 1, 1);
  const after = birth();
  rmSync(dir, { recursive: true });
  return before === after;
}
