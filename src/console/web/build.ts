/** Bundles the page into dist/console/web/, together with the licenses of the libraries that it contains. */

import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { build } from "esbuild";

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

const folders = Object.keys(metafile.inputs).flatMap(
  (path) => /.*node_modules\/(?:@[^/]+\/)?[^/]+/.exec(path) ?? [],
);
const notices = [...new Set(folders)].sort().map((folder) => {
  const { name, version } = JSON.parse(readFileSync(join(folder, "package.json"), "utf8"));
  const file = readdirSync(folder).find((each) => /^licen[sc]e/i.test(each));
  if (file === undefined) throw new Error(`${name} has no license file, so it cannot be bundled`);
  return `${name} ${version}\n\n${readFileSync(join(folder, file), "utf8").trim()}\n`;
});
writeFileSync(join(outdir, "licenses.txt"), notices.join(`\n${"-".repeat(80)}\n\n`));
