/** `balsa log`, run on directories written by the real log. */

import {
  mkdirSync,
  mkdtempSync,
  openSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { runProgram } from "../../src/cli/program.ts";
import { EXIT } from "../../src/cli/result.ts";
import { DirectoryLock } from "../../src/engine/shared/data-dir/directory-lock.ts";
import { openLog } from "../../src/log/open-log.ts";
import type { Entry } from "../../src/raft/entry.ts";
import { encodeChange } from "../../src/raft/membership.ts";
import { encodeCommand, encodeNodeAction, type LoggedAction } from "../../src/wire/log-codec.ts";
import { encodeBatch, encodeScript } from "../../src/wire/statement-codec.ts";
import { writeSeed } from "../support/runner/random.ts";

const COMMAND = {
  timeMs: Date.UTC(2026, 0, 2, 3, 4, 5, 678),
  seed: writeSeed(1),
  session: 4,
  sequence: 17,
  acknowledgedThrough: 16,
  user: "",
  digest: 9,
};
const INSERT = {
  sql: "INSERT INTO t\n  VALUES (?, ?, ?)",
  args: [9_007_199_254_740_993n, "it's", new Uint8Array(40).fill(7)],
};

function batch(bytes: Uint8Array): LoggedAction {
  return { kind: "batch", batch: bytes, failed: [] };
}

const PAYLOADS: readonly [Entry["kind"], Uint8Array][] = [
  ["noop", new Uint8Array(0)],
  ["command", encodeCommand({ ...COMMAND, action: { kind: "openSession" } })],
  ["command", encodeCommand({ ...COMMAND, action: batch(encodeBatch([INSERT])) })],
  [
    "command",
    encodeCommand({
      ...COMMAND,
      session: 0,
      action: batch(encodeBatch([{ sql: "DELETE FROM t WHERE id = :id", args: { id: 3 } }])),
    }),
  ],
  [
    "command",
    encodeCommand({ ...COMMAND, action: batch(encodeScript("CREATE TABLE t (a); VACUUM")) }),
  ],
  ["configuration", encodeChange({ transition: "auto", steps: [{ kind: "addLearner", id: 4 }] })],
  ["command", encodeNodeAction({ kind: "content", content: { index: 0, digest: "" } })],
  ["command", encodeNodeAction({ kind: "content", content: { index: 7, digest: "5a11" } })],
];

let dir: string;

async function run(...argv: string[]) {
  let [out, err] = ["", ""];
  const status = await runProgram(["log", ...argv], {
    out: (text) => {
      out += text;
    },
    err: (text) => {
      err += text;
    },
  });
  return { status, out, err };
}

beforeEach(async () => {
  dir = mkdtempSync(join(tmpdir(), "balsa-log-command-"));
  DirectoryLock.take(dir).release();
  const log = openLog({ dir: join(dir, "log"), nodeId: 1, segmentBytes: 4096 });
  for (const [at, [kind, payload]] of PAYLOADS.entries()) {
    const hardState = { currentTerm: 2, votedFor: 1, commitIndex: at };
    const entry = { index: at + 1, term: 2, kind, payload };
    await new Promise<void>((done) => log.append(hardState, [entry], done));
  }
  await new Promise<void>((done) => log.close(done));
});
afterEach(() => rmSync(dir, { recursive: true }));

/** Reads the contents of every file. */
function snapshot(): Map<string, string> {
  const paths = readdirSync(dir, { recursive: true, withFileTypes: true })
    .filter((each) => each.isFile())
    .map((each) => join(each.parentPath, each.name));
  return new Map(paths.map((path) => [path, readFileSync(path, "hex")]));
}

describe("balsa log", () => {
  test("balsa log list shows each segment", async () => {
    const before = snapshot();
    const { status, out } = await run("list", dir);
    expect(status).toBe(EXIT.ok);
    expect(out).toMatch(/^SEGMENT +STATE +BYTES +USED +BATCHES +ENTRIES +TERMS\n/);
    expect(out).toMatch(/^00000001\.wal +active +4096 +\d+ +8 +1-8 +2$/m);
    expect(out).toMatch(/^00000002\.wal +prepared +4096 +0 +0 +- +-$/m);
    expect(snapshot()).toEqual(before);
  });

  test("balsa log dump prints each entry as text", async () => {
    const { status, out, err } = await run("dump", dir);
    expect([status, err]).toEqual([EXIT.ok, ""]);
    expect(out.split("\n")).toEqual([
      "1 term 2 noop",
      "2 term 2 command 2026-01-02T03:04:05.678Z opens a session",
      "3 term 2 command 2026-01-02T03:04:05.678Z session 4 sequence 17",
      "    INSERT INTO t VALUES (?, ?, ?)",
      `      ?1 = 9007199254740993, ?2 = 'it''s', ?3 = x'${"07".repeat(32)}'… (40 bytes)`,
      "4 term 2 command 2026-01-02T03:04:05.678Z no session",
      "    DELETE FROM t WHERE id = :id",
      "      id = 3",
      "5 term 2 command 2026-01-02T03:04:05.678Z session 4 sequence 17 script",
      "    CREATE TABLE t (a); VACUUM",
      "6 term 2 configuration adds learner 4",
      "7 term 2 command begins a content check",
      "8 term 2 command content at entry 7: 5a11",
      "",
    ]);
  });

  test("balsa log dump --json prints one line per entry, without truncating values", async () => {
    const { out } = await run("dump", dir, "--json", "--from", "3", "--to", "4");
    const lines = out.trimEnd().split("\n");
    expect(lines.map((line) => JSON.parse(line))).toMatchObject(
      [
        {
          index: 3,
          term: 2,
          kind: "command",
          timeMs: COMMAND.timeMs,
          session: 4,
          sequence: 17,
          statements: [{ sql: INSERT.sql, args: [expect.any(Number), "it's", { base64: /=$/ }] }],
        },
        { index: 4, session: 0, statements: [{ args: { id: 3 } }] },
      ].map((expected) => ({ ...expected, statements: expect.any(Array) })),
    );
    expect(lines[0]).toContain('"args":[9007199254740993,"it\'s",{"base64":"BwcH');
    expect(lines[1]).toContain('"args":{"id":3}');
  });

  test("balsa log verify reports that the node would start with an intact log", async () => {
    const before = snapshot();
    const { status, out, err } = await run("verify", dir);
    expect([status, err]).toEqual([EXIT.ok, ""]);
    expect(out).toMatch(/checked 2 segments with 8 complete batches/);
    expect(out).toMatch(/the node would start with entries 1 to 8 in term 2\n/);
    expect(snapshot()).toEqual(before);
  });

  test("balsa log verify reports the file and offset of corruption and exits with status 1", async () => {
    const path = join(dir, "log", "00000001.wal");
    const at = readFileSync(path).indexOf("DELETE");
    writeSync(openSync(path, "r+"), "X", at);
    const before = snapshot();
    const { status, out, err } = await run("verify", dir);
    expect(status).toBe(EXIT.failed);
    expect(err).toMatch(new RegExp(`^balsa: ${path} at byte \\d+: `));
    expect(out).toMatch(/the node would not start: LOG_CORRUPTED/);
    const dumped = await run("dump", dir);
    expect([dumped.status, dumped.err]).toEqual([EXIT.failed, err]);
    expect(dumped.out).toMatch(/^1 term 2 noop/);
    expect(snapshot()).toEqual(before);
  });

  test("balsa log rejects the directory of a running node", async () => {
    const lock = DirectoryLock.take(dir);
    for (const command of ["list", "dump", "verify"]) {
      const { status, out, err } = await run(command, dir);
      expect([status, out]).toEqual([EXIT.failed, ""]);
      expect(err).toMatch(/in use by another process.*Stop the node first/);
    }
    lock.release();
    expect((await run("list", dir)).status).toBe(EXIT.ok);
  });

  test("balsa log rejects a directory that is not a data directory and leaves it unchanged", async () => {
    const empty = join(dir, "empty");
    mkdirSync(empty);
    const { status, err } = await run("verify", empty);
    expect(status).toBe(EXIT.failed);
    expect(err).toMatch(/is not the data directory of a node/);
    expect(readdirSync(empty)).toEqual([]);
  });

  test("balsa log dump exits with status 2 if --from is greater than --to", async () => {
    const { status } = await run("dump", dir, "--from", "3", "--to", "2");
    expect(status).toBe(EXIT.usage);
  });
});
