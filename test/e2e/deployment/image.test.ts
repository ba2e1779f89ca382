/**
 * Builds the image of cluster/deploy/Dockerfile and runs a node in it, without Docker: each stage
 * is a directory, and its instructions run there under `chroot`. Node 24 and npm come from
 * packages, and the other programs from this machine.
 *
 * @module-tag soak
 */

import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { afterAll, expect, onTestFinished, test } from "vitest";
import { removeDirectory } from "../../../src/std/files.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { killAll, RunningCommand } from "../../cli/command.ts";
import { cachedPackages, NODE_24 } from "../../support/npm-packages.ts";
import { SmallDisk } from "../../support/small-disk.ts";

const ROOT = new URL("../../..", import.meta.url).pathname;
const COMPILERS = ["cc", "c++", "gcc", "g++", "make", "python3"];

/** Runs $3 and the arguments after it as user $2 in the directory $1. */
const ENTER = `
stage=$1 user=$2 tools=$(dirname "$0")/tools; shift 2
for path in /usr /etc /dev /tools; do mkdir -p "$stage$path"; done
for path in /usr /etc; do mount --bind -o ro "$path" "$stage$path"; done
mount --bind /dev "$stage/dev"
mount --bind -o ro "$tools" "$stage/tools"
mkdir -p "$stage/proc" "$stage/root" && mount --rbind /proc "$stage/proc"
mkdir -p -m 1777 "$stage/tmp"
for path in /bin /lib /lib64; do [ ! -L "$path" ] || cp -P "$path" "$stage/" 2>/dev/null || true; done
exec chroot --userspec="$user" "$stage" "$@"
`;

interface Stage {
  readonly dir: string;
  folder: string;
  user: string;
  /** Shell commands that set the environment variables. */
  env: string;
  entrypoint: string[];
  command: string[];
}

const directory = mkdtempSync(join(tmpdir(), "balsa-image-"));
const enter = join(directory, "enter.sh");
afterAll(() => removeDirectory(directory));

/** Returns the arguments with which `unshare` runs a shell script in the stage. */
function inside({ dir, user, env, folder }: Stage, script: string, ...argv: string[]): string[] {
  const whole = `${env}\ncd ${folder}\n${script}`;
  return ["--mount", "sh", "-e", enter, dir, user, "/bin/sh", "-ec", whole, ...argv];
}

/** Executes every line of the Dockerfile and returns the last stage. */
function build(dockerfile: string): Stage {
  const context = join(directory, "context");
  mkdirSync(context);
  const ignored = readFileSync(join(ROOT, ".dockerignore"), "utf8").trim().split("\n");
  const copy = 'root=$0; tar -C "$root" -c "$@" . | tar -x';
  const excluded = ignored.map((path) => `--exclude=./${path}`);
  execFileSync("sh", ["-ec", copy, ROOT, ...excluded], { cwd: context });

  const stages = new Map<string, Stage>();
  let stage: Stage | undefined;
  for (const line of dockerfile.split("\n")) {
    if (line === "" || line.startsWith("#")) continue;
    const [, step = "", text = ""] = /^([A-Z]+) (.*[^\\])$/.exec(line) ?? [];
    if (step === "FROM") {
      const [, name = "image"] = /^node:24-\S+(?: AS (\w+))?$/.exec(text) ?? [];
      const dir = join(directory, name);
      mkdirSync(join(dir, "broken"), { recursive: true });
      // The slim images have no compiler.
      for (const program of text.includes("-slim") ? COMPILERS : [])
        symlinkSync("/usr/bin/false", join(dir, "broken", program));
      const path = [NODE_24.bin, "node_modules/.bin"].map((bin) => `/tools/${bin}`);
      const env = `export HOME=/root PATH=/broken:${path.join(":")}:/usr/bin:/usr/sbin`;
      stage = { dir, folder: "/", user: "0:0", env, entrypoint: [], command: [] };
      stages.set(name, stage);
      continue;
    }
    if (stage === undefined) throw new Error(`before the first stage: ${line}`);
    switch (step) {
      case "WORKDIR":
        stage.folder = resolve(stage.folder, text);
        mkdirSync(join(stage.dir, stage.folder), { recursive: true });
        break;
      case "COPY": {
        const [, from, paths = ""] = /^(?:--from=(\w+) )?(.*)$/.exec(text) ?? [];
        const source = from === undefined ? context : (stages.get(from)?.dir ?? "");
        const names = paths.split(" ");
        const to = resolve(stage.folder, names.pop() ?? "");
        const files = names.map((name) => `${source}/${name}${name === "." ? "/." : ""}`);
        execFileSync("sh", ["-ec", `cp -R ${files.join(" ")} ${join(stage.dir, to)}`]);
        break;
      }
      case "RUN":
        execFileSync("unshare", inside(stage, text), { stdio: "pipe" });
        break;
      case "ENV":
        stage.env += `\nexport ${text}`;
        break;
      case "USER":
        stage.user = `${text}:${text}`;
        break;
      case "VOLUME":
        break;
      case "ENTRYPOINT":
        stage.entrypoint = JSON.parse(text);
        break;
      case "CMD":
        stage.command = JSON.parse(text);
        break;
      default:
        throw new Error(`this test does not know how to execute: ${line}`);
    }
  }
  if (stage === undefined) throw new Error("the Dockerfile has no stage");
  return stage;
}

test("the Dockerfile installs the package without a compiler, and its image runs a node", {
  tags: ["root"],
  timeout: 600_000,
}, async () => {
  // Installing and deleting tens of thousands of files is much faster in memory.
  const disk = new SmallDisk(directory, 4 * 2 ** 30);
  onTestFinished(() => {
    killAll();
    disk.unmount();
  });
  writeFileSync(enter, ENTER);
  symlinkSync(await cachedPackages("node-24", NODE_24.packages), join(directory, "tools"));
  const image = build(readFileSync(join(ROOT, "cluster/deploy/Dockerfile"), "utf8"));

  const listen = `127.0.0.1:${await freePorts(1)}`;
  image.env += `\nexport BALSA_ID=1 BALSA_LISTEN=${listen} BALSA_PEERS=1=${listen}`;
  const [main = "", ...argv] = ["/usr/bin/unshare"];
  const program = [...image.entrypoint, ...image.command];
  const node = new RunningCommand(
    [...argv, ...inside(image, 'exec "$0" "$@"', ...program)],
    "ignore",
    { node: "/usr/bin/env", main },
  );
  await node.prints(/"role":"leader"/);
  const query = `balsa sql --endpoints ${listen} "SELECT upper('served')"`;
  expect(`${execFileSync("unshare", inside(image, query))}`).toContain("SERVED");
  node.child.kill("SIGTERM");
  expect(await node.ended).toEqual({ code: 0, signal: null });
});
