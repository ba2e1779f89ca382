/**
 * Checks the documentation against the code: links must be valid, and error codes and defaults must
 * match.
 */

import { existsSync, readdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { describe, expect, test } from "vitest";
import { BALSA_CODES } from "../src/model/errors.ts";
import { PROBLEMS } from "../src/model/problems.ts";
import { checkOptions, type NodeOptions } from "../src/node/config.ts";
import { blocksOf, GUIDES, untestedBlocks } from "./support/documents/guide-blocks.ts";

const ROOT = new URL("..", import.meta.url).pathname;

const read = (path: string): string => readFileSync(join(ROOT, path), "utf8");

function filesIn(folder: string, kind: RegExp): string[] {
  const names = readdirSync(join(ROOT, folder), { recursive: true, encoding: "utf8" });
  // The example and the site have their own node_modules if they have been run here.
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
  const anchors = [...page.matchAll(/^#+ (.*)$/gm)].map(([, heading = ""]) => {
    const text = heading.toLowerCase().replaceAll(/[^\p{L}\p{N}\s_-]/gu, "");
    return text.trim().replaceAll(" ", "-");
  });
  return anchors.map((anchor, at) => {
    const repeats = anchors.slice(0, at).filter((other) => other === anchor).length;
    return repeats === 0 ? anchor : `${anchor}-${repeats}`;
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

describe("the API documentation", () => {
  test("docs/API.md mentions every error code", () => {
    const page = read("docs/API.md");
    expect(Object.keys(BALSA_CODES).filter((code) => !page.includes(`\`${code}\``))).toEqual([]);
  });

  test("the documented defaults and ranges of the node options match the code", () => {
    const page = read("docs/reference/options.md");
    const base = { id: 1, dir: "data", advertise: "n1:1", peers: new Map([[1, "n1:1"]]) };
    const check = (name: string, value: number) => {
      return checkOptions({ ...base, [name]: value } as NodeOptions, "test");
    };
    const rows = [...page.matchAll(/`(\w+)` \| ([^|]+) to ([^|]+) \| (\d.*?) \|/g)];
    expect(rows.length).toBeGreaterThan(20);
    for (const [, name = "", from = "", to = "", byDefault = ""] of rows) {
      expect(check(name, amountOf(byDefault)), name).toEqual(checkOptions(base, "test"));
      const least = amountOf(from);
      for (const value of [least, amountOf(to)]) expect(() => check(name, value)).not.toThrow();
      for (const value of [least - 1, amountOf(to) + 1]) {
        expect(() => check(name, value), `${name} ${value}`).toThrow(name);
      }
    }
  });
});
