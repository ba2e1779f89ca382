/** Checks the documentation against the code: links must be valid, and the API reference must be complete. */

import { existsSync, readdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { describe, expect, test } from "vitest";
import * as client from "../src/client/index.ts";
import * as node from "../src/embedded/index.ts";
import { BALSA_CODES } from "../src/model/errors.ts";
import { PROBLEMS } from "../src/model/problems.ts";
import { checkOptions, type NodeOptions } from "../src/node/config.ts";
import * as testing from "../src/testing/index.ts";
import { blocksOf, GUIDES, untestedBlocks } from "./support/guide-blocks.ts";
import { isNode, readSourceFiles, type SyntaxNode, walk } from "./support/source-file.ts";

const ROOT = new URL("..", import.meta.url).pathname;
const ENTRIES = [
  "src/archive/index.ts",
  "src/client/index.ts",
  "src/adapters/drizzle/index.ts",
  "src/adapters/knex/index.ts",
  "src/adapters/kysely/index.ts",
  "src/jobs/index.ts",
  "src/libsql/index.ts",
  "src/migrate/index.ts",
  "src/shards/index.ts",
  "src/adapters/opentelemetry/index.ts",
  "src/adapters/prisma/index.ts",
  "src/embedded/index.ts",
  "src/adapters/sqlite3/index.ts",
  "src/testing/index.ts",
  "src/adapters/typeorm/index.ts",
];

const read = (path: string): string => readFileSync(join(ROOT, path), "utf8");

function filesIn(folder: string, kind: RegExp): string[] {
  const names = readdirSync(join(ROOT, folder), { recursive: true, encoding: "utf8" });
  // The example has its own node_modules if it has been run here.
  const own = names.filter((name) => kind.test(name) && !name.includes("node_modules"));
  return own.map((name) => join(folder, name));
}

const documents = [
  "CONTRIBUTING.md",
  "README.md",
  ...["cluster", "docs", "src", "test"].flatMap((folder) => filesIn(folder, /\.md$/)),
];

/** Returns the anchors that GitHub generates for a page's headings. */
function anchorsOf(page: string): string[] {
  return [...page.matchAll(/^#+ (.*)$/gm)].map(([, heading = ""]) => {
    const text = heading.toLowerCase().replaceAll(/[^\p{L}\p{N}\s_-]/gu, "");
    return text.trim().replaceAll(" ", "-");
  });
}

function isBroken(path: string, anchor: string): boolean {
  if (!existsSync(join(ROOT, path))) return true;
  return anchor !== "" && !anchorsOf(read(path)).includes(anchor);
}

describe("links", () => {
  test("every link in the documentation points to an existing file and heading", () => {
    const broken = documents.flatMap((document) => {
      const links = read(document).matchAll(/\]\((?!\w+:)([^)#\s]*)#?([^)\s]*)\)/g);
      return [...links].flatMap(([link, to = "", anchor = ""]) => {
        const path = to === "" ? document : join(dirname(document), to);
        return isBroken(path, anchor) ? [`${document}: ${link}`] : [];
      });
    });
    expect(broken).toEqual([]);
  });

  test("every document and heading that a comment or message refers to exists", () => {
    const folders = ["src", "test", "cluster", "proto"];
    const files = folders.flatMap((folder) => filesIn(folder, /\.(ts|proto)$/));
    const broken = files.flatMap((path) => {
      const names = read(path).matchAll(/\bdocs\/[\w/-]+\.md(?:#([\w-]+))?/g);
      return [...names].flatMap(([name, anchor = ""]) => {
        return isBroken(name.replace(/#.*/, ""), anchor) ? [`${path}: ${name}`] : [];
      });
    });
    expect(broken).toEqual([]);
  });

  test("docs/README.md lists every document", () => {
    const links = read("docs/README.md").matchAll(/\]\(([^)#\s]+)/g);
    const listed = ["README.md", ...[...links].map(([, to = ""]) => to)].map((to) =>
      join("docs", to),
    );
    const forReaders = documents.filter((path) => /^(docs|cluster)\//.test(path));
    expect(forReaders.filter((path) => !listed.includes(path))).toEqual([]);
  });

  test("every problem in the catalogue has a runbook that mentions its code", () => {
    const sections = read("docs/operating/runbooks.md").split(/^## /m);
    const missing = Object.entries(PROBLEMS).filter(([code, { title }]) => {
      return !sections.some(
        (text) => text.startsWith(`${title}\n`) && text.includes(`\`${code}\``),
      );
    });
    expect(missing).toEqual([]);
  });

  test("every source file that the documentation mentions exists", () => {
    const broken = documents.flatMap((document) => {
      const names = read(document).matchAll(/`(?:src\/)?([a-z][\w-]*(?:\/[\w-]+)+\.ts)`/g);
      const isThere = (name: string) => ["src", "."].some((at) => existsSync(join(ROOT, at, name)));
      return [...names]
        .filter(([, name = ""]) => !isThere(name))
        .map(([name]) => `${document}: ${name}`);
    });
    expect(broken).toEqual([]);
  });
});

describe("code blocks", () => {
  test.for(GUIDES)(
    "every code block in %s is either run by a test or annotated with the reason it is not run",
    (path) => {
      expect(untestedBlocks(blocksOf(path))).toEqual([]);
    },
  );

  test.for([
    ["```\nnpx balsa status\n```", /a.md:1: give the block the language/],
    ["- Item\n\n  ~~~yaml\n  a: 1\n  ~~~", /a.md:3: give the block the language/],
    ["```ts\n// app.ts\n```", /add a command that uses this file/],
    ["```sh\ncurl localhost:3000\n```", /use the ports 4001 to 4009/],
    ["It prints:\n\n```\n1\n```", /no command that runs prints this/],
    ["<!-- test: sample output -->\n```sh\nls\n```", /a.md:2: this is code/],
    ["<!-- test: run by test/tidy.test.ts -->\n```ts\nabsent();\n```", /must contain the lines/],
    ["# A\n\n<!-- test: needs systemd -->\n\n```\n```\n# B\n```\n```", /^a.md:8: give/],
  ] as const)("the untested block in %j is reported", ([page, advice]) => {
    expect(untestedBlocks(blocksOf("a.md", page))).toEqual([expect.stringMatching(advice)]);
  });

  test("a marker is rejected if it is unknown or not attached to a code block", () => {
    expect(() => blocksOf("a.md", "<!-- test: skip -->\n```\n```")).toThrow("is not one of");
    expect(() => blocksOf("a.md", "<!-- test: needs systemd -->\n\nText")).toThrow(
      "directly above",
    );
  });
});

/** Parses the amount at the start of a string such as "64 MiB" or "10,000". */
function amountOf(text: string): number {
  const [, digits = "", unit = ""] = /^([\d,]+)(?: ([KMGT])iB)?/.exec(text) ?? [];
  return Number(digits.replaceAll(",", "")) * 1024 ** " KMGT".indexOf(unit || " ");
}

describe("docs/API.md", () => {
  const page = read("docs/API.md");
  /** All words in backticks, including those within `a(b)` and `{ a }`. */
  const named = new Set([...page.matchAll(/`[^`\n]+`/g)].flatMap(([code]) => code.match(/\w+/g)));

  const exported = ENTRIES.flatMap((entry) => {
    return [...read(entry).matchAll(/export (?:type )?\{([^}]*)\}/g)]
      .flatMap(([, names = ""]) => names.split(","))
      .map((name) => name.trim().replace(/^type /, ""))
      .filter((name) => name !== "" && !name.endsWith('"module.exports"'))
      .map((name) => ({ inside: name.split(" as ")[0], name: name.split(" as ").at(-1) ?? "" }));
  });

  test("docs/API.md mentions everything that the package exports", () => {
    expect(exported.length).toBeGreaterThan(40);
    expect(exported.map(({ name }) => name).filter((name) => !named.has(name))).toEqual([]);
  });

  test("docs/API.md mentions every error code", () => {
    expect(Object.keys(BALSA_CODES).filter((code) => !named.has(code))).toEqual([]);
  });

  test("docs/API.md mentions every method of the exported classes", () => {
    const classes = Object.values({ ...client, ...node, ...testing }).filter((value) => {
      return typeof value === "function" && Object.hasOwn(value, "prototype");
    });
    const methods = classes.flatMap((one) => {
      const names = Object.getOwnPropertyNames((one as { prototype: object }).prototype);
      return names.filter((name) => name !== "constructor").map((name) => `${one.name}.${name}`);
    });
    // Transaction.enter is internal to the client.
    const missing = methods.filter((name) => !named.has(name.split(".")[1] ?? ""));
    expect(missing).toEqual(["Transaction.enter"]);
  });

  test("docs/API.md mentions every client option", () => {
    const names = exported.map(({ inside }) => inside);
    const options: string[] = [];
    const collect = (found: SyntaxNode): void => {
      const { id, body } = found as unknown as { id: { name: string }; body: { body: unknown[] } };
      if (!names.includes(id.name) || !/(Options|Limits|Change)$/.test(id.name)) return;
      for (const member of body.body) {
        const { key } = member as { key?: { name: string } };
        if (key !== undefined) options.push(key.name);
      }
    };
    for (const { program } of readSourceFiles(ROOT, ["src/client"])) {
      walk(program, (found) => {
        if (isNode(found) && found.type === "TSInterfaceDeclaration") collect(found);
      });
    }
    expect(options).toContain("maxStalenessMs");
    expect(options.filter((name) => !named.has(name))).toEqual([]);
  });

  test("docs/API.md lists every option of openNode", async () => {
    const section = page.split(/^## /m).find((part) => part.startsWith("A node inside your app"));
    const rows = [...(section ?? "").matchAll(/^\| `(\w+)` \|/gm)].map(([, name]) => name);
    const unknown = { anything: 1 } as unknown as node.EmbeddedNodeOptions;
    const { message } = (await node.openNode(unknown).catch((error: Error) => error)) as Error;
    const options = /the options are (.*)/.exec(message)?.[1]?.split(", ") ?? [];
    expect(options).toContain("heartbeatMs");
    // engineVersion exists only for upgrade tests.
    expect(options.filter((name) => !rows.includes(name))).toEqual(["engineVersion"]);
  });

  test("the defaults and ranges of the node options in docs/API.md match the code", () => {
    const base = { id: 1, dir: "data", advertise: "n1:1", peers: new Map([[1, "n1:1"]]) };
    const check = (name: string, value: number) => {
      return checkOptions({ ...base, [name]: value } as NodeOptions, "test");
    };
    const rows = [
      ...page.matchAll(/^\| `(\w+)` \| \w+ \| (\d[^|]*) \| ([^|]+) \| (\d[^|]*) \|$/gm),
    ];
    expect(rows.length).toBe(21);
    for (const [, name = "", byDefault = "", from = "", to = ""] of rows) {
      expect(check(name, amountOf(byDefault)), name).toEqual(checkOptions(base, "test"));
      const least = { "`readersMin`": 1 }[from] ?? amountOf(from);
      for (const value of [least, amountOf(to)]) expect(() => check(name, value)).not.toThrow();
      for (const value of [least - 1, amountOf(to) + 1]) {
        expect(() => check(name, value), `${name} ${value}`).toThrow(name);
      }
    }
  });
});
