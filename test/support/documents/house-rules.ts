/**
 * The house rules that Biome cannot check; biome.json has the others.
 *
 * Each rule takes a source file and returns findings that say what is wrong and how to fix it.
 */

import { posix } from "node:path";
import { importsOf, isNode, lineAt, type SourceFile, walk } from "./source-file.ts";

export interface Finding {
  readonly path: string;
  readonly line: number;
  readonly message: string;
}

export type Rule = (file: SourceFile) => Finding[];

const CODE_COLUMNS = 100;
const LINE_COLUMNS_MAX = 130;

/**
 * What a module may import from other modules. `types` allows only `import type`, and a path allows
 * only that file.
 */
interface Arrows {
  readonly values: readonly string[];
  readonly types: readonly string[];
  /** The npm packages that the module may import. */
  readonly packages: readonly string[];
}

/** The message types, which import nothing. */
const MESSAGES = "wire/generated/messages.ts";

const OFFLINE_ENGINE = ["engine/shared", "engine/supervisor/children", "engine/offline"];

function engineArrows(...parts: string[]): Arrows {
  const values = ["std", "model", "wire", ...parts.map((part) => `engine/${part}`)];
  return { values, types: ["raft", "ports"], packages: ["better-sqlite3"] };
}

/** The subfolders of a module, which import only earlier ones. The module's own files come last. */
const FOLDER_ORDER: { readonly [module: string]: readonly string[] } = {
  "engine/shared": [
    "sqlite",
    "statement",
    "hazards",
    "tables",
    "ipc",
    "data-dir",
    "content",
    "history",
    "changes",
    "copies",
  ],
  "engine/writer": [
    "determinism",
    "request",
    "procedure",
    "changes",
    "execution",
    "transaction",
    "locks",
    "database",
    "files",
    "state-machine",
  ],
  "engine/supervisor": ["children", "readers", "snapshots"],
  client: [
    "tracking",
    "options",
    "call",
    "connection",
    "admin",
    "routing",
    "write-order",
    "core",
    "statement",
    "transaction",
    "blob",
    "database",
    "adapter",
  ],
};

// Biome's noRestrictedImports sees only the relative specifier, and cannot allow type-only imports
// from a folder.
const ARROWS: { readonly [module: string]: Arrows } = {
  std: { values: [], types: [], packages: [] },
  model: { values: ["std"], types: [MESSAGES], packages: ["valibot"] },
  tls: { values: ["std", "model"], types: [], packages: ["@peculiar/x509", "reflect-metadata"] },
  raft: { values: ["std"], types: ["model"], packages: [] },
  ports: { values: [], types: ["raft", "model", MESSAGES], packages: [] },
  wire: {
    values: ["std", "model", "tls"],
    types: ["raft", "ports"],
    packages: ["@grpc/grpc-js"],
  },
  // raft/entry.ts contains only types and a few constants.
  log: { values: ["std", "model", "raft/entry.ts"], types: ["raft", "ports"], packages: [] },
  // The entry point of the child processes.
  engine: engineArrows(),
  "engine/shared": engineArrows(),
  "engine/reader": engineArrows("shared"),
  "engine/writer": engineArrows("shared"),
  "engine/worker": engineArrows("shared", "writer"),
  // It sends jobs to a file worker, so it needs their signatures.
  "engine/supervisor": { ...engineArrows("shared"), types: ["raft", "ports", "engine/worker"] },
  "engine/offline": engineArrows("shared", "supervisor/children"),
  archive: {
    values: ["std", "model", "wire", ...OFFLINE_ENGINE],
    types: ["raft", "ports"],
    packages: ["@aws-sdk/client-s3", "http-proxy-agent", "https-proxy-agent", "valibot"],
  },
  node: { values: ["std", "model", "raft"], types: ["ports", MESSAGES], packages: ["valibot"] },
  rpc: {
    // A follower forwards writes over a client connection.
    values: [
      "std",
      "model",
      "tls",
      "wire",
      "client/call",
      "client/connection",
      "engine/shared/sqlite/math-fingerprint.ts",
    ],
    types: ["raft", "ports"],
    packages: [
      "@grpc/grpc-js",
      "@grpc/proto-loader",
      "@grpc/reflection",
      "grpc-health-check",
      "protobufjs",
    ],
  },
  client: { values: ["std", "model", "tls", "wire"], types: [], packages: ["@grpc/grpc-js"] },
  "toolkit/migrate": {
    values: ["std", "model", "client"],
    types: [],
    packages: [],
  },
  "toolkit/shards": { values: ["std", "model", "wire", "client"], types: [], packages: [] },
  "toolkit/gather": {
    values: ["std", "model", "wire", "client", "toolkit/shards/shard.ts"],
    types: [],
    packages: ["better-sqlite3"],
  },
  "toolkit/jobs": { values: ["std", "model", "client"], types: [], packages: ["croner"] },
  "toolkit/register": {
    values: ["std", "model", "client", "toolkit/adapters/sqlite3"],
    types: [],
    packages: [],
  },
  "toolkit/adapters/drizzle": { values: ["model", "client"], types: [], packages: ["drizzle-orm"] },
  "toolkit/adapters/knex": { values: ["model", "client"], types: [], packages: ["knex"] },
  "toolkit/adapters/kysely": {
    values: ["std", "model", "client"],
    types: [],
    packages: ["kysely"],
  },
  "toolkit/adapters/opentelemetry": {
    values: ["model", "client"],
    types: [],
    packages: ["@opentelemetry/api"],
  },
  "toolkit/adapters/prisma": { values: ["std", "model", "client"], types: [], packages: [] },
  "toolkit/adapters/sqlite3": { values: ["std", "model", "client"], types: [], packages: [] },
  "toolkit/adapters/typeorm": {
    values: ["std", "model", "client"],
    types: [],
    packages: ["typeorm"],
  },
  libsql: {
    values: ["std", "model", "client"],
    types: ["rpc", "tls"],
    packages: ["valibot"],
  },
  console: {
    values: [
      "std",
      "model",
      "tls",
      "wire",
      "client",
      "toolkit/jobs",
      "rpc/addresses.ts",
      "rpc/http/allowed-hosts.ts",
    ],
    types: ["rpc"],
    packages: ["valibot"],
  },
  // The console's page runs in a browser. Its packages are bundled at build time.
  "console/web": {
    values: ["model/statement-columns.ts", "std/format-bytes.ts"],
    types: ["console/protocol.ts"],
    packages: [
      "@codemirror/autocomplete",
      "@codemirror/commands",
      "@codemirror/lang-sql",
      "@codemirror/language",
      "@codemirror/state",
      "@codemirror/view",
      "@lezer/highlight",
      "preact",
      "uplot",
    ],
  },
  bundle: {
    values: ["engine/shared/sqlite/hooks-binary.ts", "model/node-options.ts"],
    types: [],
    packages: ["esbuild"],
  },
  // This is the composition root, which assembles a node from its parts.
  server: {
    values: [
      "std",
      "model",
      "tls",
      "wire",
      "raft",
      "ports",
      "log",
      "engine",
      "archive",
      "node",
      "rpc",
      "client",
      "libsql",
      "console",
    ],
    types: [],
    packages: ["pino", "prom-client", "better-sqlite3"],
  },
  embedded: {
    values: [
      "std",
      "model",
      "tls",
      "wire",
      "engine/shared",
      "engine/reader",
      "archive",
      "node",
      "rpc",
      "client",
      "server",
    ],
    types: ["ports", "raft"],
    packages: ["better-sqlite3", "valibot"],
  },
  testing: {
    values: ["std", "model", "tls", "client", "server/node-process.ts", "server/founding.ts"],
    types: [],
    packages: ["valibot"],
  },
  recovery: {
    values: [
      "std",
      "model",
      "log/identity-store.ts",
      "log/seed-log.ts",
      ...OFFLINE_ENGINE,
      "archive",
      "client",
      "server/convert-directory.ts",
      "server/start-checks.ts",
      "toolkit/migrate/statements.ts",
      "wire/catalog-codec.ts",
      "wire/log-codec.ts",
    ],
    types: ["raft/entry.ts", MESSAGES],
    packages: [],
  },
  deploy: {
    values: [
      "std",
      "model",
      "tls",
      "engine/shared/sqlite",
      "engine/shared/copies/import-database.ts",
      "engine/supervisor/children/procedure-check.ts",
      "archive",
      "log/identity-store.ts",
      "rpc/addresses.ts",
      "client/index.ts",
      "client/admin",
      "client/options/options.ts",
      "client/connection/host-resolver.ts",
      "server/local-disk.ts",
      "server/network-config.ts",
      "server/node-settings.ts",
      "server/option-text.ts",
      "server/start-checks.ts",
      "recovery/local-space.ts",
      "recovery/restore.ts",
      "recovery/restore-scratch.ts",
      "recovery/seed-directories.ts",
    ],
    types: [],
    packages: [],
  },
  cli: {
    values: [
      "std",
      "model",
      "tls",
      "wire",
      "raft",
      "ports",
      "log",
      ...OFFLINE_ENGINE,
      "archive",
      "rpc",
      "client",
      "toolkit/migrate",
      "toolkit/shards",
      "toolkit/jobs",
      "server",
      "console",
      "recovery",
      "testing/linked-node.ts",
      "testing/network.ts",
      "deploy",
    ],
    types: ["node"],
    packages: ["commander", "cli-progress", "csv-parse", "csv-stringify", "string-width"],
  },
};

export const importMatrix: Rule = (file) => {
  const own = moduleOf(file.path);
  if (own === "") return [];
  const arrows = ARROWS[own];
  if (arrows === undefined) {
    return [finding(file, 1, `src/${own} is not in the import matrix; add it with its arrows`)];
  }
  const findings: Finding[] = [];
  for (const link of importsOf(file)) {
    if (!link.specifier.startsWith(".")) {
      const refusal = refusePackage(own, link.specifier, arrows);
      if (refusal !== "") findings.push(finding(file, link.line, refusal));
      continue;
    }
    const target = posix.join(posix.dirname(file.path), link.specifier).replace(/^src\//, "");
    const open = link.typeOnly ? [...arrows.values, ...arrows.types] : arrows.values;
    const allowed = [own, ...open].some((each) => target === each || target.startsWith(`${each}/`));
    if (allowed) continue;
    findings.push(finding(file, link.line, arrowMessage(own, target, arrows, link.typeOnly)));
  }
  return findings;
};

/** Imports inside the engine and the client go one way too, including those of types. */
export const folderOrder: Rule = (file) => {
  const own = moduleOf(file.path);
  if (!own.startsWith("engine/") && own !== "client") return [];
  const order = [...(FOLDER_ORDER[own] ?? []), "."];
  const folderOf = (path: string) => posix.dirname(posix.relative(`src/${own}`, path));
  const from = folderOf(file.path);
  if (!order.includes(from))
    return [finding(file, 1, `${own}/${from} has no place in the order of its folders; add it`)];
  return importsOf(file).flatMap(({ specifier, line }) => {
    if (!specifier.startsWith(".")) return [];
    const to = folderOf(posix.join(posix.dirname(file.path), specifier));
    if (order.indexOf(to) <= order.indexOf(from)) return [];
    const message = `${own}/${from} does not import ${specifier}: the order is ${order.join(", ")}. Move the thing down`;
    return [finding(file, line, message)];
  });
};

/**
 * Finds exported types in src that share a name, and types that are imported under a different
 * name.
 */
export function typeNameClashes(files: readonly SourceFile[], generated: string): string[] {
  // A drop-in replacement must use the class names of the package that it replaces.
  const dropIns = [
    "src/toolkit/adapters/sqlite3/database.ts",
    "src/toolkit/adapters/sqlite3/statement.ts",
  ];
  const homes = new Map<string, string>();
  const clashes: string[] = [];
  for (const { path, text } of [{ path: "src/wire/generated", text: generated }, ...files]) {
    const declared = /^export (?:abstract )?(?:interface|type|class|enum) (\w+)/gm;
    for (const [, name = ""] of text.matchAll(declared)) {
      if (dropIns.includes(path) && /^(Database|Statement)$/.test(name)) continue;
      if (homes.has(name)) clashes.push(`${path}: ${homes.get(name)} also exports ${name}`);
      homes.set(name, path);
    }
    for (const [, names = ""] of text.matchAll(/^import (?:type )?\{([^}]*)\}/gm)) {
      const renamed = /\b[A-Z][a-z]\w* as \w+/.exec(names);
      if (renamed !== null) clashes.push(`${path}: imports ${renamed[0]}`);
    }
  }
  return clashes;
}

function moduleOf(path: string): string {
  const [top, own, ...rest] = path.split("/");
  if (top !== "src" || own === undefined || rest.length === 0) return "";
  if (own === "console" && rest[0] === "web") return "console/web";
  return /^src\/((engine|toolkit(\/adapters)?)\/[^/]+)\//.exec(path)?.[1] ?? own;
}

function refusePackage(own: string, specifier: string, arrows: Arrows): string {
  if (specifier.startsWith("node:")) return "";
  const parts = specifier.split("/");
  const name = specifier.startsWith("@") ? parts.slice(0, 2).join("/") : (parts[0] ?? "");
  if (arrows.packages.includes(name)) return "";
  return `${own} does not import ${name}; use the module that wraps it, or add it to the matrix`;
}

function arrowMessage(own: string, target: string, arrows: Arrows, typeOnly: boolean): string {
  const types = arrows.types.length === 0 ? "" : `; as types also ${arrows.types.join(", ")}`;
  const may = arrows.values.join(", ") || "nothing";
  const what = typeOnly ? "the types of " : "";
  return (
    `${own} does not import ${what}${target}: it may import ${may}${types}. ` +
    "Declare a port in the importing module, or move the thing down"
  );
}

/** The members of `process` that print or set the exit status. */
const PROCESS_OUTPUT = /^process\.(stdout|stderr|exit|exitCode)$/;

/** The libraries behind the commands leave parsing, printing and the exit status to src/cli. */
export const silentLibraries: Rule = (file) => {
  if (!/^src\/(recovery|deploy)\//.test(file.path)) return [];
  // A named import would hide a member of `process` or `console` from the search below.
  const uses = importsOf(file)
    .filter(({ specifier }) => /^(commander|(node:)?(process|console))$/.test(specifier))
    .map(({ specifier, line }) => ({ name: specifier, line }));
  walk(file.program, (node) => {
    if (node.type !== "MemberExpression" || !isNode(node["object"]) || !isNode(node["property"]))
      return;
    const name = `${node["object"]["name"]}.${node["property"]["name"] ?? node["property"]["value"]}`;
    if (PROCESS_OUTPUT.test(name) || name.startsWith("console."))
      uses.push({ name, line: lineAt(file, node.start) });
  });
  const advice = "take options, return a result, throw a BalsaError, or report through OnEvent";
  return uses.map(({ name, line }) => finding(file, line, `only src/cli uses ${name}; ${advice}`));
};

/**
 * src/raft is a pure function of its inputs. Biome keeps clocks, random numbers and I/O out of it.
 */
export const synchronousCore: Rule = (file) => {
  if (!file.path.startsWith("src/raft/")) return [];
  const at = file.lines.findIndex((line) => /^[^*/]*\b(async|await)\b/.test(line));
  return at < 0 ? [] : [finding(file, at + 1, "the core is not async; emit an effect instead")];
};

/**
 * Comments are as wide as the code, which the formatter wraps. It cannot wrap strings, so other
 * lines have a higher limit. Regular expressions are exempt, because they cannot be wrapped at all.
 */
export const lineLength: Rule = (file) => {
  const findings: Finding[] = [];
  for (const [at, line] of file.lines.entries()) {
    const isExpression = /^\s*\/(?![/*])/.test(line);
    const isComment = /^\s*(\/\/(?! biome-ignore)|\/\*|\* )/.test(line);
    const columnsMax = isComment ? CODE_COLUMNS : LINE_COLUMNS_MAX;
    if (line.length <= columnsMax || isExpression) continue;
    const message = `${line.length} columns; break the line (${columnsMax} at most)`;
    findings.push(finding(file, at + 1, message));
  }
  return findings;
};

export const opensWithComment: Rule = (file) => {
  const first = file.lines[0]?.startsWith("#!") === true ? file.lines[1] : file.lines[0];
  if (first !== undefined && /^(\/\/|\/\*)/.test(first)) return [];
  return [finding(file, 1, "open the file with a comment: what it is for and what it never does")];
};

const VAGUE_NAMES = /(^|[-.])(utils?|helpers?|common|misc|shared|types)(?=[-.])/;

/** Rejects meaningless file names such as utils.ts. */
export const namedFiles: Rule = (file) => {
  const name = posix.basename(file.path);
  if (!VAGUE_NAMES.test(name)) return [];
  return [finding(file, 1, `${name} is too vague; name the file after what it contains`)];
};

export const noLeftovers: Rule = (file) => {
  const findings: Finding[] = [];
  for (const [at, line] of file.lines.entries()) {
    const marker = /\b(TODO|FIXME|XXX|HACK)\b/.exec(line);
    if (marker === null) continue;
    const message = `${marker[1]} left behind; do it, or write down the gap in docs/`;
    findings.push(finding(file, at + 1, message));
  }
  return findings;
};

/**
 * Matches machine-specific directories. Repository paths should be relative, and runtime paths
 * should come from options.
 */
const MACHINE_PATHS = /(["'`\s(]|^)\/(work|home|root|Users|mnt|var\/folders)\//;

export const noMachinePaths: Rule = (file) => {
  const findings: Finding[] = [];
  for (const [at, line] of file.lines.entries()) {
    if (!MACHINE_PATHS.test(line)) continue;
    const message =
      "a path of one machine; write it relative to the repository, or make it an option";
    findings.push(finding(file, at + 1, message));
  }
  return findings;
};

function finding(file: SourceFile, line: number, message: string): Finding {
  return { path: file.path, line, message };
}
