/**
 * `make mutants` applies one mutant at a time to a copy of the program and checks that its tests
 * fail. `--only A3,D9` selects mutants by guard, `--part 2/4` runs the second quarter, `--list`
 * prints them, and `--workers` sets how many run concurrently (default 2). The exit code is 0 if
 * all were killed, 1 if any survived, and 2 for invalid options.
 */

import { execFile } from "node:child_process";
import {
  cpSync,
  mkdtempSync,
  readFileSync,
  realpathSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { readSourceFiles } from "../../support/documents/source-file.ts";
import { MUTANTS } from "./mutants.ts";
import { type Mutant, mutate } from "./mutation.ts";

const ROOT = new URL("../../..", import.meta.url).pathname;
const COPIED = [
  "src",
  "test",
  "proto",
  "cluster",
  "package.json",
  "tsconfig.json",
  "vitest.config.ts",
];
const TESTS_MS_MAX = 180_000;
/**
 * Matches errors from a mutant that is simply broken, which prove nothing. `TypeError: .toBe` is a
 * failed assertion.
 */
const BROKEN = /^(SyntaxError|ReferenceError|TypeError)\b(?!: \.to[A-Z])/m;

interface Report {
  readonly numPassedTests: number;
  readonly testResults: readonly {
    readonly name: string;
    readonly message: string;
    readonly assertionResults: readonly { readonly failureMessages: readonly string[] }[];
  }[];
}

/**
 * Whether the tests pass on the unmodified program. If they do not, their failure proves nothing.
 */
const PASSES = new Map<string, Promise<boolean>>();

class Copy {
  readonly #directory = mkdtempSync(join(tmpdir(), "balsa-mutants-"));

  constructor() {
    for (const name of COPIED) {
      cpSync(join(ROOT, name), join(this.#directory, name), { recursive: true });
    }
    symlinkSync(realpathSync(join(ROOT, "node_modules")), join(this.#directory, "node_modules"));
    process.once("exit", () => rmSync(this.#directory, { recursive: true, force: true }));
  }

  /** Returns the reason why the mutant survived, or an empty string if it was killed. */
  async tryMutant(mutant: Mutant, files: ReturnType<typeof readSourceFiles>): Promise<string> {
    for (const killer of mutant.killedBy) {
      const passes = PASSES.get(killer) ?? this.#test(killer).then(({ failures }) => !failures[0]);
      PASSES.set(killer, passes);
      if (!(await passes)) return `${killer} fails on the unchanged program`;
    }
    const { path, text } = mutate(files, mutant);
    const file = join(this.#directory, path);
    const original = readFileSync(file, "utf8");
    writeFileSync(file, text);
    try {
      for (const killer of mutant.killedBy) {
        const { failures, passed } = await this.#test(killer);
        const broken = failures.find((failure) => BROKEN.test(failure));
        if (broken !== undefined) return `does not run: ${broken.slice(0, 300)}`;
        if (failures.length > 0) continue;
        return passed === 0 ? `there is no test ${killer}` : `SURVIVED ${killer}`;
      }
      return "";
    } finally {
      writeFileSync(file, original);
    }
  }

  /** Runs the killer's tests until one fails twice. */
  #test(killer: string): Promise<{ failures: string[]; passed: number }> {
    const [name = "", words = ""] = killer.split(": ");
    const output = join(this.#directory, "report.json");
    rmSync(output, { force: true });
    const args = [
      ...["node_modules/vitest/vitest.mjs", "run", "--project=unit*", "--bail=1", "--retry=1"],
      ...["--reporter=json", `--outputFile=${output}`, "--testTimeout=60000"],
      ...(words === "" ? [] : [`--testNamePattern=\\b${words}\\b`]),
      `test/${name}.test.ts`,
    ];
    return new Promise((resolve, reject) => {
      const options = {
        // The smaller number of cases in `make test` must be enough to kill the mutant.
        env: { ...process.env, BALSA_SOAK: undefined, BALSA_SEED: undefined },
        cwd: this.#directory,
        timeout: TESTS_MS_MAX,
        killSignal: "SIGKILL",
      } as const;
      execFile(process.execPath, args, options, (error, _stdout, stderr) => {
        if (error?.killed === true)
          return resolve({ failures: ["the tests did not end"], passed: 0 });
        try {
          const report = JSON.parse(readFileSync(output, "utf8")) as Report;
          const failures = report.testResults.flatMap(({ message, assertionResults }) => [
            ...(message === "" ? [] : [message]),
            ...assertionResults.flatMap(({ failureMessages }) => failureMessages),
          ]);
          resolve({ failures, passed: report.numPassedTests });
        } catch {
          reject(new Error(`the tests gave no report: ${stderr}`));
        }
      });
    });
  }
}

/** Returns the selected mutants, or null if none matches. */
function select(only: string | undefined, part: string): readonly Mutant[] | null {
  const guards = only?.split(",");
  const [number = 1, count = 1] = part.split("/").map(Number);
  const chosen = MUTANTS.filter(
    (mutant, at) =>
      at % count === number - 1 &&
      (guards === undefined || mutant.guards.some((guard) => guards.includes(guard))),
  );
  return chosen.length === 0 ? null : chosen;
}

async function main(): Promise<number> {
  const { values: given } = parseArgs({
    options: {
      only: { type: "string" },
      part: { type: "string", default: "1/1" },
      list: { type: "boolean" },
      workers: { type: "string", default: "2" },
    },
  });
  const mutants = select(given.only, given.part);
  if (mutants === null) {
    console.error("no mutant is selected: --list prints all");
    return 2;
  }
  if (given.list === true) {
    for (const { guards, effect, function: place } of mutants) {
      console.log(`${guards.join(" ").padEnd(12)} ${effect} (${place})`);
    }
    return 0;
  }
  for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => process.exit(1));
  const copies = Array.from({ length: Number(given.workers) }, () => new Copy());
  const files = readSourceFiles(ROOT, ["src"]);
  const waiting = [...mutants];
  const failures: string[] = [];
  const work = async (copy: Copy): Promise<void> => {
    for (let mutant = waiting.shift(); mutant !== undefined; mutant = waiting.shift()) {
      const why = await copy.tryMutant(mutant, files).catch((error: Error) => error.message);
      const line = `${mutant.guards.join(" ")}: ${mutant.effect}: ${why === "" ? "killed" : why}`;
      console.log(line);
      if (why !== "") failures.push(line);
    }
  };
  await Promise.all(copies.map(work));
  for (const line of failures) console.log(`failed: ${line}`);
  console.log(`${mutants.length - failures.length} passed, ${failures.length} failed`);
  return failures.length === 0 ? 0 : 1;
}

process.exitCode = await main();
