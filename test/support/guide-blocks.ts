/**
 * Parses the code blocks of the README and the guides, and their markers. test/README.md explains
 * both.
 */

import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";

const ROOT = new URL("../..", import.meta.url).pathname;

export const GUIDES = [
  "README.md",
  "docs/SQL.md",
  ...readdirSync(join(ROOT, "docs/guides")).map((name) => `docs/guides/${name}`),
];

/** The markers that may follow `<!-- test: `. A word in capitals is an argument. */
const MARKERS = {
  otherMachines: "needs other machines",
  systemd: "needs systemd",
  compat: "make compat, with PROGRAM",
  runBy: "run by FILE",
  sample: "sample output",
  numbersVary: "numbers vary",
  afterCtrlC: "after Ctrl-C",
  repeat: "repeat until it works",
  killLeader: "kill the leader while this runs",
  keepsTables: "must keep the job and blob tables",
  server: "keeps running after TEXT",
} as const;

/** The argument of each marker that is present, or "" if it has none. */
type Markers = { readonly [name in keyof typeof MARKERS]?: string };

export interface Block {
  /** The block's location, such as `README.md:12`. */
  readonly place: string;
  readonly heading: string;
  readonly kind: "commands" | "file" | "program" | "output" | "unknown";
  /** The name under which a file or a program is saved. */
  readonly name: string;
  readonly text: string;
  readonly markers: Markers;
}

const PARTS =
  /^#+ (?<heading>[^\n]*)\n(?<ofSection>\n(?:<!-- test: [^\n]*\n)+(?=\n))?|^(?<own>(?: *<!-- test: [^\n]*\n)*)(?<indent> *)(?<fence>`{3,}|~{3,})(?<language>[^\n]*)\n(?<body>.*?)^ *\k<fence>$|^ *(?<stray><!-- test\b)/gms;

/** @throws Error if a marker is unknown or not attached to a block */
export function blocksOf(path: string, page = readFileSync(join(ROOT, path), "utf8")): Block[] {
  const blocks: Block[] = [];
  let section = { heading: "", markers: {} };
  for (const { groups = {}, index } of page.matchAll(PARTS)) {
    const { heading, ofSection = "", own = "", indent, language = "", body = "", stray } = groups;
    const before = page.slice(0, index);
    const line = (before + own).split("\n").length;
    const place = `${path}:${line}`;
    if (stray !== undefined) {
      throw new Error(`${place}: put the marker directly above a block, or below a heading`);
    }
    if (heading !== undefined) {
      section = { heading, markers: markersOf(ofSection, place) };
      continue;
    }
    const text = body.replaceAll(new RegExp(`^${indent}`, "gm"), "");
    const fileName = /^(?:\/\/|#|--) ([\w./-]+\.\w+)\n/.exec(text)?.[1];
    const kind = kindOf(language, fileName, /\bprints\b[^\n]*:\s*$/.test(before.slice(-200)));
    const markers = { ...section.markers, ...markersOf(own, place) };
    const name = fileName ?? `line-${line}.m${language}`;
    blocks.push({ place, heading: section.heading, kind, name, text, markers });
  }
  return blocks;
}

function kindOf(language: string, fileName: string | undefined, isPrinted: boolean): Block["kind"] {
  if (language === "sh") return "commands";
  if (fileName !== undefined) return "file";
  if (language === "ts" || language === "js") return "program";
  return isPrinted ? "output" : "unknown";
}

function markersOf(comments: string, place: string): Markers {
  const found = [...comments.matchAll(/<!-- test: (.*?)(?: -->)?$/gm)].map(([, text = ""]) => {
    for (const [name, form] of Object.entries(MARKERS)) {
      const match = new RegExp(`^${form.replace(/[A-Z]{4,}/, "(.+)")}$`).exec(text);
      if (match !== null) return [name, match[1] ?? ""];
    }
    throw new Error(`${place}: "${text}" is not one of: ${Object.values(MARKERS).join("; ")}`);
  });
  return Object.fromEntries(found);
}

/**
 * Returns whether the block is executed when the guide is followed, by e2e/guides/ or by
 * `make compat`.
 */
export function isFollowed({ markers: { otherMachines, systemd, runBy, sample } }: Block): boolean {
  return (otherMachines ?? systemd ?? runBy ?? sample) === undefined;
}

/** Splits a block into commands. Indented lines and `done` continue the previous command. */
export function commandsOf({ text }: Block): string[] {
  return text.trim().split(/(?<!\\)\n+(?![\s#]|done\b)/);
}

/** Returns advice for each block that no test would run or check. */
export function untestedBlocks(blocks: readonly Block[]): string[] {
  return blocks.flatMap((block, at) => {
    const advice = adviceFor(block, blocks.slice(0, at), blocks.slice(at + 1));
    return advice === null ? [] : `${block.place}: ${advice}; see "Guides" in test/README.md`;
  });
}

function adviceFor(block: Block, before: readonly Block[], after: readonly Block[]): string | null {
  const { kind, markers } = block;
  const runs = (other?: Block) =>
    other !== undefined && isFollowed(other) && ["commands", "program"].includes(other.kind);
  if (markers.runBy !== undefined && !isRunBy(block, markers.runBy)) {
    return `${markers.runBy} must contain the lines of this block, or read them with blocksRunBy`;
  }
  if (markers.sample !== undefined && kind !== "output" && kind !== "unknown") {
    return "this is code, not output";
  }
  if (!isFollowed(block)) return null;
  if (/(127\.0\.0\.1|localhost):(?!400[1-9]\b)[1-9]/.test(block.text)) {
    return "use the ports 4001 to 4009, which the test replaces by free ones";
  }
  if (kind === "unknown") {
    return 'give the block the language sh, ts or js, a file name, "It prints:" before it, or a marker';
  }
  if (kind === "output" && !runs(before.at(-1))) return "no command that runs prints this";
  if (kind === "file" && !after.some(runs)) return "add a command that uses this file";
  return null;
}

function isRunBy({ place, text }: Block, file: string): boolean {
  if (!existsSync(join(ROOT, file))) return false;
  const source = readFileSync(join(ROOT, file), "utf8");
  if (source.replaceAll(/\(\s+/g, "(").includes(`blocksRunBy("${place.split(":")[0]}"`))
    return true;
  // An excerpt may omit lines and add comments.
  let rest = source;
  return text.split("\n").every((line) => {
    const code = line.replace(/(^| )\/\/ .*/, "").trim();
    const at = rest.indexOf(code);
    rest = rest.slice(at + code.length);
    return at >= 0;
  });
}

/**
 * Returns a guide's blocks that are marked as `run by` the test file whose `import.meta.url` is
 * `test`.
 */
export function blocksRunBy(path: string, test: string): Block[] {
  return blocksOf(path).filter(({ markers }) => test.endsWith(`/${markers.runBy}`));
}
