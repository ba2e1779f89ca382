/**
 * Packs `balsa-client` from dist/ into the given directory, or the current one, and prints the name
 * of the tarball.
 */

import { execFileSync } from "node:child_process";
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { clientExports, reachableFrom } from "./client-files.ts";

const whole = JSON.parse(readFileSync("package.json", "utf8"));
const README = `# balsa-client

The client of Balsa, a replicated SQLite for Node services, without the server or native code.
It finds the leader, retries through a failover, and applies each write exactly once.

    import { connect } from "balsa-client";

    const db = connect("balsa://127.0.0.1:4001,127.0.0.1:4002,127.0.0.1:4003");
    console.log(await db.prepare("SELECT sqlite_version()").get());
    await db.close();

The package \`balsa\` has the nodes and the documentation, and \`npx balsa cluster\` starts three nodes on your machine.
Import from \`balsa-client\` wherever the documentation says \`balsa\`, as in \`balsa-client/drizzle\`.
${whole.homepage ? `\nSee ${whole.homepage}.\n` : ""}`;

const exports = clientExports(whole.exports);
const { files, packages } = reachableFrom(
  Object.values(exports).flatMap((entry) => [entry.types, entry.default]),
);
// Under fake timers, the client loads a second copy from its files.
packages.add("@grpc/grpc-js");

const { version, license, type, engines, keywords, peerDependencies, peerDependenciesMeta } = whole;
const manifest = {
  name: "balsa-client",
  description: "The client of Balsa, a replicated SQLite for Node services",
  ...{ version, license, type, engines, keywords, peerDependencies, peerDependenciesMeta },
  // A release sets these, and npm's provenance statement requires the repository.
  ...{ repository: whole.repository, bugs: whole.bugs, homepage: whole.homepage },
  ...{ types: whole.types, typesVersions: whole.typesVersions },
  exports: { ...exports, "./package.json": "./package.json" },
  dependencies: Object.fromEntries(
    Object.entries(whole.dependencies).filter(([name]) => packages.has(name)),
  ),
};

const cwd = mkdtempSync(join(tmpdir(), "balsa-client-"));
try {
  const maps = [...files].filter((file) => file.endsWith(".js")).map((file) => `${file}.map`);
  const commonJs = Object.values(exports).flatMap((entry) => Object.values(entry.require ?? {}));
  for (const file of [...files, ...maps, ...commonJs, "dist/licenses.txt", "LICENSE"])
    cpSync(file, join(cwd, file));
  writeFileSync(join(cwd, "package.json"), JSON.stringify(manifest, null, 2));
  writeFileSync(join(cwd, "README.md"), README);
  execFileSync("npm", ["pack", "--silent", "--pack-destination", resolve(process.argv[2] ?? ".")], {
    cwd,
    stdio: "inherit",
  });
} finally {
  rmSync(cwd, { recursive: true });
}
