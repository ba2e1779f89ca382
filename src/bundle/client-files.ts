/**
 * Finds the part of dist/ that `balsa-client` also contains, and makes both copies one
 * (docs/decisions/clients.md#packages).
 */

import { createHash } from "node:crypto";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";

/** These entry points run SQLite or a node. */
const SERVER_ONLY = [
  "./archive",
  "./embedded",
  "./gather",
  "./shards",
  "./testing",
  "./package.json",
];
const DOCSTRING_LINE = /^ *\/?\*.*/gm;
const IMPORT = /^(?:(?:import|export|\}) (?:.* )?from |import )"([^"]+)"|\bimport\("([^"]+)"\)/gm;

interface Target {
  readonly types: string;
  readonly default: string;
}

export type Exports = Record<string, Target & { readonly require?: Target }>;

export function clientExports(all: Exports): Exports {
  return Object.fromEntries(Object.entries(all).filter(([name]) => !SERVER_ONLY.includes(name)));
}

/**
 * Returns the built files that these need, including themselves, and the packages that they import.
 */
export function reachableFrom(roots: readonly string[]): {
  files: Set<string>;
  packages: Set<string>;
} {
  const files = new Set(roots.map((path) => join(path)));
  const packages = new Set<string>();
  for (const file of files) {
    const code = readFileSync(file, "utf8").replace(DOCSTRING_LINE, "");
    for (const [, named, specifier = named ?? ""] of code.matchAll(IMPORT)) {
      if (!specifier.startsWith(".")) packages.add(/^(@[^/]+\/)?[^/]+/.exec(specifier)?.[0] ?? "");
      else
        files.add(
          join(
            dirname(file),
            file.endsWith(".d.ts") ? specifier.replace(/\.[jt]s$/, ".d.ts") : specifier,
          ),
        );
    }
  }
  return { files, packages };
}

/**
 * Makes each file of the client export what its first copy in the process has exported. An adapter
 * is not shared, because it must extend the classes of its own copy of the ORM.
 */
export function shareModules(all: Exports, peers: readonly string[]): void {
  const { files } = reachableFrom(Object.values(clientExports(all)).map((entry) => entry.default));
  const isAdapter = (file: string) =>
    peers.some((peer) => reachableFrom([file]).packages.has(peer));
  for (const file of [...files].filter((one) => !isAdapter(one))) {
    const text = readFileSync(file, "utf8");
    // The text names the chunks that it imports, and their names have their hashes.
    const key = `balsa/${file}/${createHash("sha256").update(text).digest("hex").slice(0, 16)}`;
    if (text.includes("function packageFile("))
      throw new Error(`${file} locates its package, so it cannot be shared`);
    const imported = new Set(
      text
        .match(/^import [^"]*/gm)
        ?.join()
        .match(/[\w$]+(?=,|\s+\}| from)/g),
    );
    const shared = text.replace(/^export \{([^}]+)\}/m, (statement, list: string) => {
      const exported = new Set(list.replace(/ as [^,\s]+|\s/g, "").split(","));
      const names = `{${[...exported].filter((name) => !imported.has(name))}}`;
      return `(${names} = globalThis[Symbol.for("${key}")] ??= ${names}); ${statement}`;
    });
    writeFileSync(file, shared);
  }
}

/** Removes the marker that would make TypeScript tell the two packages' classes apart. */
export function shareTypes(): void {
  for (const name of readdirSync("dist", { recursive: true, encoding: "utf8" })) {
    const file = join("dist", name);
    if (name.endsWith(".d.ts"))
      writeFileSync(file, readFileSync(file, "utf8").replace(/^ +#private;\n/gm, ""));
  }
}
