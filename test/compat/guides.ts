/**
 * Runs the guide blocks marked `make compat`, one section at a time, each preceded by the guide's
 * earlier unmarked blocks.
 *
 * A section is reported as skipped if its program is missing. Packages and build output are kept in
 * the user's cache directory.
 */

import { execSync } from "node:child_process";
import { existsSync } from "node:fs";
import { homedir } from "node:os";
import { delimiter, join } from "node:path";
import { messageOf } from "../../src/std/error-message.ts";
import { GuideRunner } from "../support/documents/guide.ts";
import { type Block, blocksOf, GUIDES } from "../support/documents/guide-blocks.ts";
import { packBalsa } from "../support/programs/npm-packages.ts";
import type { Tally } from "./tally.ts";

const CACHE = join(process.env["XDG_CACHE_HOME"] || join(homedir(), ".cache"), "balsa-compat");
const SECTION_MS_MAX = 1_200_000;
const ENV = {
  ...process.env,
  PATH: [join(CACHE, "python/bin"), join(CACHE, "bin"), process.env["PATH"]].join(delimiter),
  GOBIN: join(CACHE, "bin"),
  CARGO_TARGET_DIR: join(CACHE, "cargo"),
  CARGO_PROFILE_DEV_DEBUG: "false",
};

/** Programs installed into the cache, each with its path in the cache and its install command. */
const CACHED: Readonly<Record<string, readonly [path: string, command: string]>> = {
  pip: ["python/bin/pip", `python3 -m venv "${join(CACHE, "python")}"`],
  grpcurl: ["bin/grpcurl", "go install github.com/fullstorydev/grpcurl/cmd/grpcurl@v1.9.3"],
};

interface Section {
  readonly heading: string;
  readonly program: string;
  readonly blocks: readonly Block[];
}

/** Runs the sections whose heading contains `only`, ignoring case. */
export async function runGuides(only = ""): Promise<Tally> {
  const tally = { passed: 0, failed: 0, skipped: 0 };
  const sections = GUIDES.flatMap(sectionsOf);
  const chosen = sections.filter(({ heading }) =>
    heading.toLowerCase().includes(only.toLowerCase()),
  );
  if (chosen.length === 0) return tally;
  const runner = new GuideRunner(await packBalsa());
  for (const section of chosen) {
    const [result, reason] = await run(runner, section).catch((error) => {
      return ["failed", `: ${messageOf(error)}`] as const;
    });
    console.log(`--- ${section.heading}: ${result}${reason}`);
    tally[result] += 1;
  }
  runner.remove();
  return tally;
}

function sectionsOf(path: string): Section[] {
  const all = blocksOf(path);
  const sections = new Map<string, Section>();
  for (const [at, { heading, markers }] of all.entries()) {
    if (markers.compat === undefined) continue;
    const blocks = all.slice(0, at + 1).filter((block) => {
      return block.heading === heading || block.markers.compat === undefined;
    });
    sections.set(heading, { heading, program: markers.compat, blocks });
  }
  return [...sections.values()];
}

async function run(runner: GuideRunner, { program, blocks }: Section) {
  const [cached = "", install] = CACHED[program] ?? [];
  if (install === undefined || !existsSync(join(CACHE, cached))) {
    const [needed = ""] = (install ?? program).split(" ");
    if (!ENV.PATH.split(delimiter).some((folder) => existsSync(join(folder, needed)))) {
      return ["skipped", `, because ${needed} is not installed`] as const;
    }
    if (install !== undefined) execSync(install, { env: ENV, timeout: SECTION_MS_MAX });
  }
  await runner.follow(blocks, AbortSignal.timeout(SECTION_MS_MAX), ENV);
  return ["passed", ""] as const;
}
