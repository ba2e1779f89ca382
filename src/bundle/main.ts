/** Writes the JavaScript of dist/. `tsc` adds the type declarations. See docs/decisions/bundling.md. */

import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { build, type Metafile, type Plugin } from "esbuild";

/** The files that start a process or a thread, or that Node loads by their path. */
const PROGRAMS = [
  "cli/main",
  "console/thread-main",
  "embedded/node-thread",
  "engine/child-main",
  "engine/ipc/watchdog-thread",
  "engine/procedure/module-hooks",
  "engine/writer/checkpointer-main",
  "libsql/thread-main",
  "shards/gather-main",
  "testing/network-thread",
  "testing/node-preload",
];

/** The dependencies that are needed at every start. All others are loaded from node_modules. */
const BUNDLED = ["@grpc/grpc-js", "commander", "pino", "valibot"];

const manifest = JSON.parse(readFileSync("package.json", "utf8"));

/**
 * Lets bundled CommonJS load Node's modules without `require`. ES modules lack it, and `createRequire` fails if an application
 * bundles Balsa again.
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

async function buildPackage(): Promise<void> {
  const exported = Object.values<{ default?: string }>(manifest.exports).flatMap(
    (entry) => /^\.\/dist\/(.*)\.js$/.exec(entry.default ?? "")?.[1] ?? [],
  );
  const packages = Object.keys({ ...manifest.dependencies, ...manifest.peerDependencies });
  const { metafile } = await build({
    entryPoints: [...exported, ...PROGRAMS].map((name) => `src/${name}.ts`),
    outbase: "src",
    outdir: "dist",
    // `std/package-files.ts` relies on a chunk being as deep in the package as its own source.
    chunkNames: "chunks/[name]-[hash]",
    external: packages.filter((name) => !BUNDLED.includes(name)),
    plugins: [requireBuiltins],
    bundle: true,
    splitting: true,
    platform: "node",
    format: "esm",
    target: "node20.19",
    sourcemap: true,
    metafile: true,
  });
  writeLicenses(metafile, "dist");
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
  writeLicenses(metafile, outdir);
}

/** Writes the licenses of the libraries in a bundle to licenses.txt. */
function writeLicenses({ inputs }: Metafile, outdir: string): void {
  const folders = Object.keys(inputs).flatMap(
    (path) => /.*node_modules\/(?:@[^/]+\/)?[^/]+/.exec(path) ?? [],
  );
  const notices = [...new Set(folders)].sort().map((folder) => {
    const { name, version } = JSON.parse(readFileSync(join(folder, "package.json"), "utf8"));
    const file = readdirSync(folder).find((each) => /^licen[sc]e/i.test(each));
    if (file === undefined) throw new Error(`${name} has no license file, so it cannot be bundled`);
    return `${name} ${version}\n\n${readFileSync(join(folder, file), "utf8").trim()}\n`;
  });
  writeFileSync(join(outdir, "licenses.txt"), notices.join(`\n${"-".repeat(80)}\n\n`));
}

await Promise.all([buildPackage(), buildConsole()]);
