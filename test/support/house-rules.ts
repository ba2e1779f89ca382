/**
 * The house rules that can be checked automatically.
 *
 * Each rule takes a source file, and returns what is wrong and what to do instead.
 */

import { posix } from "node:path";
import {
  importsOf,
  isNode,
  lineAt,
  type SourceFile,
  type SyntaxNode,
  walk,
} from "./source-file.ts";

export interface Finding {
  readonly path: string;
  readonly line: number;
  readonly message: string;
}

export type Rule = (file: SourceFile) => Finding[];

const FILE_LINES_MAX = 800;
const FUNCTION_LINES_MAX = 70;
const LINE_COLUMNS_MAX = 130;

/** What a module may import of the others. `types`: by `import type` only. A path means that one file. */
interface Arrows {
  readonly values: readonly string[];
  readonly types: readonly string[];
  /** npm packages; `node:*` is open to all but the pure ones. */
  readonly packages: readonly string[];
}

/** The message types, which import nothing. */
const MESSAGES = "wire/generated/messages.ts";

const ARROWS: { readonly [module: string]: Arrows } = {
  std: { values: [], types: [], packages: [] },
  model: { values: ["std"], types: [MESSAGES], packages: [] },
  tls: { values: ["std", "model"], types: [], packages: ["@peculiar/x509", "reflect-metadata"] },
  raft: { values: ["std"], types: ["model"], packages: [] },
  ports: { values: [], types: ["raft", "model", MESSAGES], packages: [] },
  wire: {
    values: ["std", "model", "tls"],
    types: ["raft", "ports"],
    packages: ["@grpc/grpc-js"],
  },
  // raft/entry.ts is types and a few constants.
  log: { values: ["std", "model", "raft/entry.ts"], types: ["raft", "ports"], packages: [] },
  engine: {
    values: ["std", "model", "wire"],
    types: ["raft", "ports"],
    packages: ["better-sqlite3"],
  },
  archive: {
    values: ["std", "model", "wire", "engine"],
    types: ["raft", "ports"],
    packages: ["@aws-sdk/client-s3"],
  },
  node: { values: ["std", "model", "raft"], types: ["ports", MESSAGES], packages: [] },
  rpc: {
    // A follower forwards writes over a client's connection.
    values: ["std", "model", "tls", "wire", "client/connection"],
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
  migrate: {
    values: ["std", "model", "client"],
    types: [],
    packages: [],
  },
  "adapters/drizzle": { values: ["model", "client"], types: [], packages: ["drizzle-orm"] },
  "adapters/knex": { values: ["model", "client"], types: [], packages: ["knex"] },
  "adapters/kysely": { values: ["std", "model", "client"], types: [], packages: ["kysely"] },
  "adapters/opentelemetry": {
    values: ["model", "client"],
    types: [],
    packages: ["@opentelemetry/api"],
  },
  "adapters/prisma": { values: ["std", "model", "client"], types: [], packages: [] },
  "adapters/sqlite3": { values: ["std", "model", "client"], types: [], packages: [] },
  "adapters/typeorm": { values: ["std", "model", "client"], types: [], packages: ["typeorm"] },
  libsql: {
    values: ["std", "model", "client"],
    types: ["rpc", "tls"],
    packages: [],
  },
  // The composition root: makes a node of its parts.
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
    ],
    types: [],
    packages: ["pino", "pino-pretty", "prom-client", "better-sqlite3"],
  },
  embedded: {
    values: ["std", "model", "tls", "wire", "engine", "archive", "node", "rpc", "client", "server"],
    types: ["ports", "raft"],
    packages: ["better-sqlite3"],
  },
  testing: {
    values: ["std", "model", "tls", "client", "server/node-process.ts"],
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
      "engine",
      "archive",
      "rpc",
      "client",
      "migrate",
      "server",
    ],
    types: ["node"],
    packages: ["commander", "cli-progress"],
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

/** Groups of files that import each other in a circle, also by types alone. */
export function importCycles(files: readonly SourceFile[]): string[] {
  const links = new Map(
    files.map((file) => {
      const own = importsOf(file).filter(({ specifier }) => specifier.startsWith("."));
      const folder = posix.dirname(file.path);
      return [file.path, own.map(({ specifier }) => posix.join(folder, specifier))];
    }),
  );
  const cycles: string[] = [];
  const done = new Set<string>();
  const visit = (path: string, trail: readonly string[]): void => {
    const start = trail.indexOf(path);
    if (start >= 0) cycles.push([...trail.slice(start), path].join(" -> "));
    if (start >= 0 || done.has(path)) return;
    for (const next of links.get(path) ?? []) visit(next, [...trail, path]);
    done.add(path);
  };
  for (const path of links.keys()) visit(path, []);
  return cycles;
}

/** Exported types in src that share a name, and types that are imported under another name. */
export function typeNameClashes(files: readonly SourceFile[], generated: string): string[] {
  // A drop-in replacement must use the class names of the package that it replaces.
  const dropIns = ["src/adapters/sqlite3/database.ts", "src/adapters/sqlite3/statement.ts"];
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
  return own === "adapters" ? `${own}/${rest[0]}` : own;
}

function refusePackage(own: string, specifier: string, arrows: Arrows): string {
  const isPure = own === "raft" || own === "model";
  if (specifier.startsWith("node:")) {
    return isPure ? `${own} is pure: no ${specifier}; let the caller pass what it needs` : "";
  }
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

const IMPURE: { readonly [name: string]: string } = {
  Date: "take the time as an input",
  performance: "take the time as an input",
  setTimeout: "count ticks; the caller owns the clock",
  setInterval: "count ticks; the caller owns the clock",
  setImmediate: "leave an effect",
  queueMicrotask: "leave an effect",
  process: "take it as configuration",
  console: "leave it to the caller to log",
  Promise: "leave an effect, take its completion as an input",
  crypto: "take the number as an input",
};

/** src/raft is a pure function of its inputs (no clock, random source, promise or I/O). */
export const pureCore: Rule = (file) => {
  if (!file.path.startsWith("src/raft/")) return [];
  const findings: Finding[] = [];
  walk(file.program, (node, parent) => {
    const line = lineAt(file, node.start);
    if (node.type === "AwaitExpression" || node["async"] === true) {
      findings.push(finding(file, line, "the core is not async; leave an effect instead"));
    }
    if (isMember(node, "Math", "random")) {
      findings.push(
        finding(file, line, "no Math.random in the core; take a random source as an input"),
      );
    }
    if (node.type !== "Identifier" || typeof node["name"] !== "string") return;
    const isProperty =
      (parent.type === "MemberExpression" && parent["property"] === node && !parent["computed"]) ||
      parent["key"] === node;
    const instead = Object.hasOwn(IMPURE, node["name"]) ? IMPURE[node["name"]] : undefined;
    if (isProperty || instead === undefined) return;
    findings.push(finding(file, line, `no ${node["name"]} in the core; ${instead}`));
  });
  return findings;
};

function isMember(node: SyntaxNode, object: string, property: string): boolean {
  if (node.type !== "MemberExpression") return false;
  const left = node["object"];
  const right = node["property"];
  return isNode(left) && left["name"] === object && isNode(right) && right["name"] === property;
}

export const fileLength: Rule = (file) => {
  const count = file.lines.length - (file.lines.at(-1) === "" ? 1 : 0);
  if (count <= FILE_LINES_MAX) return [];
  const message = `${count} lines; split the file by what it does (${FILE_LINES_MAX} at most)`;
  return [finding(file, FILE_LINES_MAX + 1, message)];
};

/** Production code only, because the body of a `describe` may be long. */
export const functionLength: Rule = (file) => {
  if (file.path.startsWith("test/")) return [];
  const findings: Finding[] = [];
  walk(file.program, (node) => {
    if (!/^(FunctionDeclaration|FunctionExpression|ArrowFunctionExpression)$/.test(node.type))
      return;
    const first = lineAt(file, node.start);
    const count = lineAt(file, node.end) - first + 1;
    if (count <= FUNCTION_LINES_MAX) return;
    const message = `a function of ${count} lines; name its parts (${FUNCTION_LINES_MAX} at most)`;
    findings.push(finding(file, first, message));
  });
  return findings;
};

/**
 * The formatter breaks code at 100 columns. What is longer is a comment, or a string that it cannot break; those have a
 * bound of their own. A regular expression has none: it cannot be broken at all.
 */
export const lineLength: Rule = (file) => {
  const findings: Finding[] = [];
  for (const [at, line] of file.lines.entries()) {
    const isExpression = /^\s*\/(?![/*])/.test(line);
    if (line.length <= LINE_COLUMNS_MAX || isExpression) continue;
    const message = `${line.length} columns; break the line (${LINE_COLUMNS_MAX} at most)`;
    findings.push(finding(file, at + 1, message));
  }
  return findings;
};

export const opensWithComment: Rule = (file) => {
  const first = file.lines[0]?.startsWith("#!") === true ? file.lines[1] : file.lines[0];
  if (first !== undefined && /^(\/\/|\/\*)/.test(first)) return [];
  return [finding(file, 1, "open the file with a comment: what it is for and what it never does")];
};

const DRAWERS = /(^|[-.])(utils?|helpers?|common|misc|shared|types)(?=[-.])/;

/** Refuses file names without a meaning, such as utils.ts. */
export const namedFiles: Rule = (file) => {
  const name = posix.basename(file.path);
  if (DRAWERS.test(name)) {
    return [finding(file, 1, `${name} is a drawer; name the file after the thing it holds`)];
  }
  if (/^[a-z0-9]+([-.][a-z0-9]+)*\.ts$/.test(name)) return [];
  return [
    finding(file, 1, `${name} is not kebab-case; rename it to lower-case words with hyphens`),
  ];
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

export const namedExports: Rule = (file) => {
  // Applications import the package that it replaces by its default export.
  if (!file.path.startsWith("src/") || file.path === "src/adapters/sqlite3/index.ts") return [];
  const findings: Finding[] = [];
  walk(file.program, (node) => {
    if (node.type !== "ExportDefaultDeclaration") return;
    const message = "a default export; export it by its name, so that it has one everywhere";
    findings.push(finding(file, lineAt(file, node.start), message));
  });
  return findings;
};

/** Folders of one machine. A path in the repository is relative, one at run time comes from an option. */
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
