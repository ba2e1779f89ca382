/**
 * Checks the house rules on the whole repository.
 *
 * Each rule also has an example that breaks it, to show that it still detects something.
 */

import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { describe, expect, test } from "vitest";
import manifest from "../package.json" with { type: "json" };
import { MUTANTS } from "./soak/mutants/mutants.ts";
import { type Mutant, mutate } from "./soak/mutants/mutation.ts";
import {
  guardFindings,
  readGuardRows,
  testFindings,
  trapIds,
} from "./support/documents/guard-table.ts";
import {
  type Finding,
  folderOrder,
  importMatrix,
  lineLength,
  namedFiles,
  noLeftovers,
  noMachinePaths,
  opensWithComment,
  type Rule,
  silentLibraries,
  synchronousCore,
  typeNameClashes,
} from "./support/documents/house-rules.ts";
import { readSourceFiles, sourceFile } from "./support/documents/source-file.ts";

const ROOT = new URL("..", import.meta.url).pathname;

/** A rule, together with files that violate it and the message expected for each. */
interface Case {
  readonly rule: Rule;
  readonly folders: readonly string[];
  readonly broken: readonly [path: string, text: string, message: RegExp][];
}

const SRC = ["src"];
const ALL = ["src", "test", "cluster", "proto", "docs/generator"];

const RULES: { readonly [name: string]: Case } = {
  "a module imports only what the import matrix allows": {
    rule: importMatrix,
    folders: SRC,
    broken: [
      [
        "src/model/a.ts",
        'import { b } from "../wire/b.ts";',
        /model does not import wire\/b.ts.*std/,
      ],
      [
        "src/raft/a.ts",
        'import { v } from "../model/value.ts";',
        /raft does not import model\/value.ts/,
      ],
      ["src/log/a.ts", 'import { e } from "../raft/effect.ts";', /as types also raft/],
      ["src/node/a.ts", 'export { o } from "../log/b.ts";', /node does not import log/],
      ["src/node/a.ts", 'const log = await import("../log/b.ts");', /node does not import log/],
      ["src/client/a.ts", 'import type { N } from "../node/node.ts";', /the types of node/],
      ["src/client/a.ts", 'type N = import("../node/node.ts").N;', /the types of node/],
      [
        "src/node/a.ts",
        'import Database from "better-sqlite3";',
        /node does not import better-sqlite3/,
      ],
      ["src/recovery/a.ts", 'import type { O } from "../cli/result.ts";', /the types of cli/],
      ["src/drawer/a.ts", "", /not in the import matrix/],
      ["src/engine/drawer/a.ts", "", /not in the import matrix/],
      [
        "src/engine/reader/a.ts",
        'import type { W } from "../writer/b.ts";',
        /engine\/reader does not/,
      ],
      [
        "src/engine/supervisor/a.ts",
        'import { j } from "../worker/b.ts";',
        /as types also.*worker/,
      ],
    ],
  },
  "a folder of the engine or the client imports only earlier ones": {
    rule: folderOrder,
    folders: SRC,
    broken: [
      [
        "src/engine/writer/files/a.ts",
        'import type { S } from "../state-machine/b.ts";',
        /the order is/,
      ],
      ["src/engine/writer/files/a.ts", 'import { w } from "../b.ts";', /the order is/],
      ["src/engine/reader/drawer/a.ts", "", /has no place/],
      ["src/client/call/a.ts", 'import type { C } from "../core/client.ts";', /the order is/],
      ["src/client/drawer/a.ts", "", /has no place/],
    ],
  },
  "recovery and deploy leave commander, output and exit codes to src/cli": {
    rule: silentLibraries,
    folders: SRC,
    broken: [
      [
        "src/deploy/a.ts",
        'import type { Command } from "commander";',
        /only src\/cli uses commander/,
      ],
      ["src/recovery/a.ts", 'process.stdout.write("done");', /process.stdout; .*OnEvent/],
      ["src/recovery/undo/a.ts", 'process["stderr"].write("done");', /process.stderr/],
      ["src/recovery/a.ts", 'import { stderr } from "node:process";', /node:process/],
      ["src/deploy/a.ts", 'console.error("failed");', /console.error/],
      ["src/deploy/machine/a.ts", "process.exit(1);", /process.exit;/],
      ["src/recovery/a.ts", "process.exitCode = 1;", /process.exitCode/],
    ],
  },
  "the Raft core is synchronous": {
    rule: synchronousCore,
    folders: SRC,
    broken: [["src/raft/a.ts", "export async function f() {}", /not async.*effect/]],
  },
  "a comment has at most 100 columns, and any other line 130": {
    rule: lineLength,
    folders: ALL,
    broken: [
      ["src/model/a.ts", `const a = "${"x".repeat(120)}";`, /133 columns; break/],
      ["src/model/a.ts", `// ${"x".repeat(98)}`, /101 columns/],
    ],
  },
  "every file begins with a comment": {
    rule: opensWithComment,
    folders: ["src", "cluster"],
    broken: [["src/model/a.ts", "export const a = 1;", /open the file with a comment/]],
  },
  "every file is named after its contents": {
    rule: namedFiles,
    folders: ALL,
    broken: [
      ["src/model/utils.ts", "", /too vague; name the file/],
      ["src/model/sql-helpers.ts", "", /too vague/],
      ["src/model/common.ts", "", /too vague/],
    ],
  },
  "no production file contains a note about unfinished work": {
    rule: noLeftovers,
    folders: ALL.filter((folder) => folder !== "test"),
    broken: [["src/model/a.ts", `// ${"TO"}DO: the rest`, /left behind; do it/]],
  },
  "no file contains a machine-specific path": {
    rule: noMachinePaths,
    folders: ALL,
    broken: [["src/model/a.ts", `const dir = "/${"home"}/me/data";`, /relative to the repository/]],
  },
};

function inWords(findings: readonly Finding[]): string[] {
  return findings.map(({ path, line, message }) => `${path}:${line}: ${message}`);
}

describe("house rules", () => {
  const files = readSourceFiles(ROOT, ALL);

  test("the house rules are checked against the files in src and test", () => {
    expect(files.some((file) => file.path === "src/model/errors.ts")).toBe(true);
    expect(files.some((file) => file.path === "test/tidy.test.ts")).toBe(true);
  });

  for (const [name, { rule, folders, broken }] of Object.entries(RULES)) {
    const checked = files.filter(({ path }) => folders.some((each) => path.startsWith(`${each}/`)));
    test(name, () => expect(inWords(checked.flatMap(rule))).toEqual([]));

    test.each(broken)(`${name}, so a violation in %s is reported: %s`, (path, text, message) => {
      const findings = rule(sourceFile(path, text));
      expect(findings).toHaveLength(1);
      expect(findings[0]?.message).toMatch(message);
    });
  }

  test("every exported type has a unique name, and is imported under that name", () => {
    const generated = readFileSync(join(ROOT, "src/wire/generated/messages.ts"), "utf8");
    const own = files.filter(({ path }) => path.startsWith("src/"));
    expect(typeNameClashes(own, generated)).toEqual([]);
    const text = 'import type { Row as Line } from "./b.ts";\nexport class Form {}';
    expect(typeNameClashes([sourceFile("src/a.ts", text)], generated)).toEqual([
      "src/a.ts: src/wire/generated also exports Form",
      "src/a.ts: imports Row as Line",
    ]);
  });

  test("code that follows the house rules produces no findings", () => {
    const root = sourceFile("src/server/open-node.ts", 'import { log } from "../log/log.ts";');
    const types = sourceFile("src/log/a.ts", 'import type { Entry } from "../raft/entry.ts";');
    const named = sourceFile("src/log/a.ts", 'import { type Entry } from "../raft/entry.ts";');
    const pattern = sourceFile("src/model/a.ts", `//\nconst a =\n  /${"x".repeat(200)}/;`);
    expect(lineLength(pattern)).toEqual([]);
    expect([root, types, named].flatMap(importMatrix)).toEqual([]);
  });

  test("each folder in src has an index.ts, or a README.md that explains where to start", () => {
    const folders = readdirSync(join(ROOT, "src"));
    const hasStart = (folder: string) =>
      ["index.ts", "README.md"].some((name) => existsSync(join(ROOT, "src", folder, name)));
    expect(folders.filter((folder) => !hasStart(folder))).toEqual([]);
  });

  test("docs/ARCHITECTURE.md explains every dependency", () => {
    const declared = Object.keys(manifest.dependencies);
    const page = readFileSync(join(ROOT, "docs/ARCHITECTURE.md"), "utf8");
    expect(declared.filter((name) => !page.includes(name))).toEqual([]);
  });
});

describe("docs/SPEC.md", () => {
  const page = readFileSync(join(ROOT, "docs", "SPEC.md"), "utf8");
  const readTest = (name: string): string | null => {
    const paths = [`test/${name}.test.ts`, `test/${name}.ts`].map((path) => join(ROOT, path));
    const path = paths.find(existsSync);
    return path === undefined ? null : readFileSync(path, "utf8");
  };

  test("every known Raft pitfall that can occur has a row, a test and a mutant", () => {
    const names = readdirSync(join(ROOT, "test"), { recursive: true, encoding: "utf8" });
    const paths = names.filter((name) => name.endsWith(".test.ts") && name !== "tidy.test.ts");
    const tests = paths.map((name) => readFileSync(join(ROOT, "test", name), "utf8"));
    expect(guardFindings(readGuardRows(page), MUTANTS, tests)).toEqual([]);
    expect(trapIds()).toHaveLength(59);
  });

  test("every row of docs/SPEC.md names tests that exist", () => {
    expect(page.match(/\| tests \|$/gm)?.length).toBe(3);
    expect(testFindings(page, readTest)).toEqual([]);
  });

  test("a row of docs/SPEC.md is reported if it names no test or a nonexistent one", () => {
    const rows = [
      "| what could differ | what Balsa does | tests |",
      "|---|---|---|",
      "| seeds \\| more | x | `a/b: rolls` |",
      "| clocks | x | `a/b: ticks`, `a/c`, `a/b` |",
      "| versions | x | |",
      "",
      "| other | tables | `are not checked` |",
    ];
    const text = (name: string) => (name === "a/b" ? 'test("rolls")' : null);
    expect(testFindings(rows.join("\n"), text)).toEqual([
      'clocks x: a/b has no test "ticks"',
      "clocks x: no file test/a/c.ts",
      "versions x: no test",
    ]);
  });

  test("a known Raft pitfall that lacks a row, a test or a mutant is reported", () => {
    const mutants = ["A1", "A3", "Z9"].map((id) => mutantOf(id, "f", { begin: "" }));
    const others = trapIds().filter((id) => !["A1", "A2", "A3", "A4"].includes(id));
    const rows = [
      ...["A1", "A2", "A3"].map((id) => `| ${id} | x | y |`),
      ...[...others, "A5"].map((id) => `| ${id} | x | it cannot occur: there is no disk |`),
    ].join("\n");
    expect(guardFindings(readGuardRows(rows), mutants, ['test("A2, A3: x")'])).toEqual([
      "A4 has no row",
      "A5 has two rows",
      "Z9 has a mutant and no row",
      "A2 has no mutant",
      'A1: no test is named after it, as in test("A1: ...")',
    ]);
  });
});

function mutantOf(guard: string, place: string, change: Mutant["change"]): Mutant {
  return { guards: [guard], effect: "", function: place, change, killedBy: [] };
}

describe("mutants", () => {
  test("mutants refer only to functions, calls and test files that exist", () => {
    const files = readSourceFiles(ROOT, SRC);
    const findings = MUTANTS.flatMap((mutant) => {
      const tests = mutant.killedBy.map((killer) => `test/${killer.split(": ")[0]}.test.ts`);
      const missing = tests.filter((path) => !existsSync(join(ROOT, path)));
      try {
        mutate(files, mutant);
        return missing;
      } catch (error) {
        return [...missing, (error as Error).message];
      }
    });
    expect(findings).toEqual([]);
  });

  test("a mutant finds the function to change by its name", () => {
    const text = "class A { #b = (c) => c + 1; get d() { return f(e.f(1)); } }";
    const files = [sourceFile("src/a.ts", text), sourceFile("src/b.ts", "const a = { b() {} };")];
    const change = (place: string, how: Mutant["change"]) =>
      mutate(files, mutantOf("A1", place, how)).text;
    expect(change("A.#b", { begin: "c = 2;" })).toContain("(c) => { c = 2; return (c + 1); };");
    expect(change("A.d", { begin: "return 3;" })).toContain("get d() { return 3; return f(");
    expect(change("A.d", { call: "f", becomes: "4" })).toContain("return (4);");
    expect(change("b.ts a.b", { begin: "c();" })).toBe("const a = { b() { c();} };");
    expect(() => change("A.e", { begin: "" })).toThrow("A.e, which does not exist");
    expect(() => change("A.d", { call: "g" })).toThrow("a call in A.d that does not exist");
    const twice = [...files, ...files];
    expect(() => mutate(twice, mutantOf("A1", "A.d", { begin: "" }))).toThrow("name the file");
  });
});
