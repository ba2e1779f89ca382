/**
 * Writes the JavaScript and the SQLite extension of dist/. `tsc` adds the type declarations. See
 * docs/decisions/nodes.md#footprint.
 */

import { appendFileSync, copyFileSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { build, type Metafile, type Plugin, transformSync } from "esbuild";
import { HOOKS_SOURCES, hooksBinary } from "../engine/shared/sqlite/hooks-binary.ts";
import { nodeOption } from "../model/node-options.ts";
import { type Exports, shareModules, shareTypes } from "./client-files.ts";

const manifest = JSON.parse(readFileSync("package.json", "utf8"));

const EXPORTED = Object.values<{ default?: string }>(manifest.exports).flatMap(
  (entry) => /^\.\/dist\/(.*)\.js$/.exec(entry.default ?? "")?.[1] ?? [],
);

/**
 * The entry points, in groups that share their modules. Every entry point splits the chunks of its
 * group further, and each chunk takes time to load.
 */
const GROUPS = [
  // Procedures run in a child process, and must see the same classes when they import the package.
  [...EXPORTED, "engine/child-main"],
  [
    "cli/main",
    "cli/program-main",
    "console/thread-main",
    "embedded/node-thread",
    "engine/writer/procedure/module-hooks",
    "engine/writer/checkpointer-main",
    "libsql/thread-main",
    "toolkit/gather/gather-main",
    "testing/network-thread",
    "testing/node-preload",
  ],
  ["engine/shared/ipc/watchdog-thread"],
];

/** What a node reads apart from its programs. */
const NODE_FILES = [
  ...["package.json", "proto/balsa", "dist/console/web"],
  ...["dist/hooks", ...HOOKS_SOURCES],
];

/** The dependencies that are needed at every start. All others are loaded from node_modules. */
const BUNDLED = ["@grpc/grpc-js", "commander", "pino", "valibot"];

/**
 * Lets bundled CommonJS load Node's modules without `require`. ES modules lack it, and
 * `createRequire` fails if an application bundles Balsa again.
 */
const requireBuiltins: Plugin = {
  name: "require-builtins",
  setup({ onResolve, onLoad }) {
    onResolve({ filter: /^(node:)?\w+$/ }, ({ kind, path }) =>
      kind === "require-call" && process.getBuiltinModule(path) !== undefined
        ? { path: path.replace("node:", ""), namespace: "builtin" }
        : null,
    );
    onLoad({ filter: /./, namespace: "builtin" }, ({ path }) => ({
      contents: `module.exports = process.getBuiltinModule("${path}");`,
    }));
  },
};

/**
 * Restores the name of each class that esbuild renames. Its `keepNames` would also slow down the
 * creation of every closure.
 */
const keepClassNames: Plugin = {
  name: "keep-class-names",
  setup({ onLoad }) {
    onLoad({ filter: /\.ts$/ }, ({ path }) => {
      const text = readFileSync(path, "utf8");
      const fixes = [...text.matchAll(/^export (?:abstract )?class (\w+)/gm)].map(
        ([, name]) =>
          `if (${name}.name !== "${name}") Object.defineProperty(${name}, "name", { value: "${name}" });`,
      );
      return { contents: text + fixes.join("\n"), loader: "ts" };
    });
  },
};

/**
 * Builds the command line without the other commands, so that a node loads 7 chunks instead of 55.
 */
const serveOnly: Plugin = {
  name: "serve-only",
  setup({ initialOptions, onResolve }) {
    initialOptions.entryNames = "cli/serve-main";
    onResolve({ filter: /^\.\/commands\// }, ({ path }) =>
      path === "./commands/serve.ts" ? null : { path, external: true },
    );
  },
};

async function buildGroup(entries: readonly string[], ...plugins: Plugin[]): Promise<Metafile> {
  const packages = Object.keys({ ...manifest.dependencies, ...manifest.peerDependencies });
  const { metafile } = await build({
    entryPoints: entries.map((name) => `src/${name}.ts`),
    outbase: "src",
    outdir: "dist",
    // `std/package-files.ts` relies on a chunk being as deep in the package as its own source.
    chunkNames: "chunks/[name]-[hash]",
    external: packages.filter((name) => !BUNDLED.includes(name)),
    plugins: [...plugins, requireBuiltins, keepClassNames],
    bundle: true,
    splitting: true,
    platform: "node",
    format: "esm",
    target: "node20.19",
    sourcemap: true,
    sourcesContent: false,
    metafile: true,
  });
  return metafile;
}

async function buildConsole(): Promise<void> {
  const outdir = "dist/console/web";
  const sources = ["index.html", "icon.svg", "main.tsx", "styles/main.css"];
  const { metafile } = await build({
    entryPoints: sources.map((name) => `src/console/web/${name}`),
    entryNames: "[name]",
    loader: { ".html": "copy", ".svg": "copy" },
    banner: { js: "/*! The licenses of the bundled libraries are in licenses.txt. */" },
    outdir,
    bundle: true,
    minify: true,
    format: "esm",
    target: "es2023",
    metafile: true,
  });
  writeLicenses([metafile], outdir);
}

/** Writes the licenses of the libraries in a bundle to licenses.txt. */
function writeLicenses(bundles: readonly Metafile[], outdir: string): void {
  const folders = bundles
    .flatMap(({ inputs }) => Object.keys(inputs))
    .flatMap((path) => /.*node_modules\/(?:@[^/]+\/)?[^/]+/.exec(path) ?? []);
  const notices = [...new Set(folders)].sort().map((folder) => {
    const { name, version } = JSON.parse(readFileSync(join(folder, "package.json"), "utf8"));
    const file = readdirSync(folder).find((each) => /^licen[sc]e/i.test(each));
    if (file === undefined) throw new Error(`${name} has no license file, so it cannot be bundled`);
    return `${name} ${version}\n\n${readFileSync(join(folder, file), "utf8").trim()}\n`;
  });
  writeFileSync(join(outdir, "licenses.txt"), notices.join(`\n${"-".repeat(80)}\n\n`));
}

/**
 * Writes an adapter again for an ORM that has separate classes in CommonJS. It loads the same
 * chunks, with `require`.
 */
function writeCommonJs(all: Exports): void {
  for (const { require: target, types, default: path } of Object.values(all)) {
    if (target === undefined) continue;
    const options = { format: "cjs", platform: "node" } as const;
    writeFileSync(target.default, transformSync(readFileSync(path, "utf8"), options).code);
    copyFileSync(types, target.types);
  }
}

/** Next.js and Nitro deploy only the files to which they find such a literal reference. */
function listNodeFiles(): void {
  const entries = GROUPS.flat().filter((name) => !EXPORTED.includes(name));
  const programs = entries.filter((name) => !/^(cli|testing)\//.test(name));
  const paths = [...programs.map((name) => `dist/${name}.js`), ...NODE_FILES];
  const urls = paths.map((path) => `new URL("../../${path}", import.meta.url)`);
  appendFileSync("dist/embedded/index.js", `() => { ${urls.join("; ")} };\n`);
}

/** Gives each node option its help as a docstring, which editors show for `openNode`. */
function documentOptions(): void {
  const path = "dist/model/node-options.d.ts";
  const text = readFileSync(path, "utf8").replace(/^ {4}readonly (\w+): \{$/gm, (line, name) => {
    const { help, details, default: value } = nodeOption(name);
    const sentences = [`${help}.`, details, value === undefined ? "" : `Default ${value}.`];
    return `    /** ${sentences.filter(Boolean).join(" ")} */\n${line}`;
  });
  writeFileSync(path, text);
}

const groups = GROUPS.map((entries) => buildGroup(entries));
writeLicenses(await Promise.all([...groups, buildGroup(["cli/program-main"], serveOnly)]), "dist");
shareModules(manifest.exports, Object.keys(manifest.peerDependencies));
shareTypes();
documentOptions();
writeCommonJs(manifest.exports);
listNodeFiles();
await buildConsole();
hooksBinary();
