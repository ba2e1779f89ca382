/**
 * Runs the examples of docs/guides/other-languages.md with the real clients, a section at a time, on three nodes.
 *
 * A section whose toolchain is missing is named and skipped. Packages and compiled code stay in the user's cache directory.
 */

import { execFile } from "node:child_process";
import { existsSync, mkdirSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { homedir, tmpdir } from "node:os";
import { delimiter, dirname, join } from "node:path";
import { promisify } from "node:util";
import { messageOf } from "../../../src/std/error-message.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { blocksOf, fileNameOf, withEndpoints } from "../../support/guide-blocks.ts";
import type { Tally } from "../tally.ts";

const GUIDE = join(import.meta.dirname, "../../../docs/guides/other-languages.md");
const CACHE = join(process.env["XDG_CACHE_HOME"] || join(homedir(), ".cache"), "balsa-compat");
const COMMAND_MS_MAX = 1_200_000;
const ENV = {
  ...process.env,
  PATH: [join(CACHE, "python/bin"), join(CACHE, "bin"), process.env["PATH"]].join(delimiter),
  GOBIN: join(CACHE, "bin"),
  CARGO_TARGET_DIR: join(CACHE, "cargo"),
  CARGO_PROFILE_DEV_DEBUG: "false",
};

interface Section {
  /** Its heading in the guide. */
  readonly name: string;
  /** The program that it needs. */
  readonly program: string;
  /** How that program is installed into the cache if it is missing, and the program that is needed for that. */
  readonly install?: { readonly program: string; readonly command: string };
}

const PYTHON = {
  program: join(CACHE, "python/bin/pip"),
  install: { program: "python3", command: `python3 -m venv "${join(CACHE, "python")}"` },
};
const GRPCURL = "github.com/fullstorydev/grpcurl/cmd/grpcurl@v1.9.3";

export const LANGUAGES: readonly Section[] = [
  { name: "curl", program: "curl" },
  {
    name: "grpcurl",
    program: "grpcurl",
    install: { program: "go", command: `go install ${GRPCURL}` },
  },
  { name: "Python", ...PYTHON },
  { name: "SQLAlchemy and Alembic", ...PYTHON },
  { name: "Go and GORM", program: "go" },
  { name: "Rust", program: "cargo" },
];

/** @param only runs the sections whose heading contains this text */
export async function runLanguages(only = ""): Promise<Tally> {
  const tally = { passed: 0, failed: 0, skipped: 0 };
  const chosen = LANGUAGES.filter(({ name }) => name.toLowerCase().includes(only.toLowerCase()));
  if (chosen.length === 0) return tally;
  const cluster = await TestCluster.start();
  try {
    await cluster.ready();
    for (const section of chosen) {
      const { name, program, install } = section;
      if (!isInstalled(program) && (install === undefined || !isInstalled(install.program))) {
        console.log(
          `--- ${name}: skipped, because ${install?.program ?? program} is not installed`,
        );
        tally.skipped += 1;
        continue;
      }
      const failure = await follow(section, cluster).then(() => null, messageOf);
      console.log(`--- ${name}: ${failure === null ? "passed" : `failed: ${failure}`}`);
      tally[failure === null ? "passed" : "failed"] += 1;
    }
  } finally {
    await cluster.stop();
  }
  return tally;
}

function isInstalled(program: string): boolean {
  return ["/", ...ENV.PATH.split(delimiter)].some((folder) => existsSync(join(folder, program)));
}

/** @throws if a command fails, or prints something else than the guide says */
async function follow({ name, program, install }: Section, cluster: TestCluster): Promise<void> {
  const page = readFileSync(GUIDE, "utf8").split(`\n## ${name}\n`)[1]?.split("\n## ")[0] ?? "";
  const blocks = blocksOf(withEndpoints(page, cluster));
  if (blocks.at(-1)?.kind !== "output") throw new Error("the guide has no example for it");
  const project = mkdtempSync(join(tmpdir(), "balsa-language-"));
  const run = async (command: string) => {
    const options = { cwd: project, env: ENV, timeout: COMMAND_MS_MAX };
    return (await promisify(execFile)("bash", ["-o", "pipefail", "-c", command], options)).stdout;
  };
  try {
    if (install !== undefined && !isInstalled(program)) await run(install.command);
    let printed = "";
    for (const { kind, text } of blocks) {
      if (kind === "file") {
        const path = join(project, fileNameOf(text));
        mkdirSync(dirname(path), { recursive: true });
        writeFileSync(path, text);
      } else if (kind === "commands") {
        for (const command of text.trim().split("\n")) printed = await run(command);
      } else if (kind === "output" && printed !== text) {
        throw new Error(`it printed\n${printed}instead of\n${text}`);
      }
    }
  } finally {
    removeDirectory(project);
  }
}
