/** The command line on a terminal: the interactive shell, progress bars, Ctrl-C and completion. */

import { mkdirSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import type { Database, Transaction } from "../../../src/client/index.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { tlsFlags } from "../../../src/tls/certificate-files.ts";
import { MAIN, until } from "../../cli/command.ts";
import { Terminal } from "../../cli/terminal.ts";

const ENDLESS =
  "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n) SELECT count(*) FROM n";
const BAR = /\[[=-]{20}\] \d+% /;

const home = mkdtempSync(join(tmpdir(), "balsa-terminal-"));
const archive = `file://${join(home, "archive")}`;
const terminals: Terminal[] = [];
let cluster: TestCluster;
let db: Database;
let flags: string[];

beforeAll(async () => {
  mkdirSync(join(home, "archive"));
  const dir = join(home, "data");
  const args = [
    "--archive",
    archive,
    "--archive-interval-ms",
    "200",
    "--read-deadline-ms",
    "60000",
  ];
  cluster = await TestCluster.start({ nodes: 2, dir, tls: true, args, directConnections: true });
  await cluster.ready();
  db = cluster.connect();
  flags = [
    "--endpoints",
    cluster.endpoints.join(),
    ...tlsFlags(join(dir, "certs"), "client-admin"),
  ];
});

afterEach(() => {
  for (const terminal of terminals.splice(0)) terminal.close();
});

afterAll(async () => {
  await cluster?.stop();
  removeDirectory(home);
});

function open(argv: readonly string[], env: NodeJS.ProcessEnv = {}): Terminal {
  const terminal = new Terminal(argv, { HOME: home, ...env });
  terminals.push(terminal);
  return terminal;
}

const balsa = (argv: readonly string[], env: NodeJS.ProcessEnv = {}) =>
  open([process.execPath, MAIN, ...argv], env);

test("the shell does not execute lines that were pasted behind a lost COMMIT", async () => {
  await db.exec("CREATE TABLE live (x); INSERT INTO live VALUES (1)");
  const shell = balsa(["shell", ...flags]);
  await shell.shows(/balsa> $/);
  shell.type("BEGIN; UPDATE live SET x = 2;\n");
  await shell.shows(/1 row changed/);
  const held = (await cluster.admin.activity()).requests.find(({ kind }) => kind === "transaction");
  await cluster.admin.cancel(held?.id ?? "");
  shell.type("COMMIT;\nBEGIN;\n");
  await shell.shows(/the last COMMIT failed/);
  // The rest of a long paste arrives after the error.
  shell.type("DELETE FROM live;\nROLLBACK;\nINSERT INTO live VALUES (3);\n");
  await expect.poll(() => db.prepare("SELECT x FROM live").all()).toEqual([{ x: 1 }, { x: 3 }]);
  await db.exec("DROP TABLE live");
});

test("the shell prints a banner and hints, and continues after an error or Ctrl-C", async () => {
  const shell = balsa(["shell", ...flags]);
  await shell.shows(
    /^Balsa \S+, cluster \S+: 2 nodes, .*\nConnected as admin, with the role admin\n.*\nbalsa> $/,
  );
  for (const word of ["help", "exit;", "\\dt"]) {
    shell.type(`${word}\n`);
    await shell.shows(/\.help lists the commands.*\nbalsa> $/);
  }
  shell.type("SELECT nope;\n");
  await shell.shows(/no such column: nope\nbalsa> $/);
  expect(shell.screen).toContain("\x1b[31mSQLITE_ERROR");
  shell.type("SELECT 'unfinished\n");
  await shell.shows(/\.\.\.> $/);
  shell.type("\x03");
  await shell.shows(/balsa> $/);
  shell.type("SELECT 6 * 7 AS answer;\n");
  await shell.shows(/answer\n42\n/);
  shell.type(".quit\n");
  expect(await shell.ended).toBe(0);
  expect(readFileSync(join(home, ".balsa_history"), "utf8")).toContain("SELECT 6 * 7 AS answer;");
});

test("stored control characters reach the terminal as escapes, from the shell and from a blob", async () => {
  const title = "\x1b]0;owned\x07";
  await db.exec(
    `CREATE TABLE hostile ("hostile${title}"); INSERT INTO hostile VALUES ('${title}')`,
  );
  await db.blob.write("hostile", Buffer.from(title));
  const [shell, blob] = [["shell"], ["blob", "get", "hostile", "-"]].map((argv) =>
    balsa([...argv, ...flags]),
  ) as [Terminal, Terminal];
  await shell.shows(/balsa> $/);
  shell.type(".mode csv\nSELECT * FROM hostile;\n.dump hostile\n");
  await shell.shows(/COMMIT;/);
  await blob.shows(/\\u001b\]0;owned/);
  expect(shell.screen).toContain("\\u001b]0;owned");
  expect(shell.screen + blob.screen).not.toContain("\x1b]");
  await db.exec("DROP TABLE hostile");
  await db.blob.delete("hostile");
});

test("a read cancelled by Ctrl-C is listed as slow, and NO_COLOR disables colors", async () => {
  const shell = balsa(["shell", ...flags], { NO_COLOR: "1" });
  await shell.shows(/balsa> $/);
  shell.type(`${ENDLESS};\n`);
  await until(
    async () =>
      (await cluster.admin.activity()).requests.some(
        ({ kind, state, ageMs }) => kind === "read" && state === "running" && ageMs > 50,
      ),
    () => "the read has not begun",
  );
  shell.type("\x03");
  await shell.shows(/interrupted\nbalsa> $/);
  expect(shell.screen).not.toMatch(/\[\d+m/);
  const listed = async () => (await cluster.admin.statements()).statements;
  await until(
    async () => (await listed()).some(({ text }) => text.startsWith("WITH RECURSIVE n")),
    () => "the read is not listed",
  );
});

test("after Ctrl-C, .import reports the inserted rows and a command that imports the rest", async () => {
  const file = join(home, "numbers.csv");
  const total = 10_000;
  writeFileSync(file, `n\n${Array.from({ length: total }, (_, at) => `${at}\n`).join("")}`);
  await db.exec("CREATE TABLE numbers (n)");
  const shell = balsa(["shell", ...flags]);
  await shell.shows(/balsa> $/);
  // The open transaction keeps the import from finishing before Ctrl-C.
  const interrupt = async (tx: Transaction) => {
    await tx.exec("DELETE FROM numbers");
    shell.type(`.import --skip 1 ${file} numbers\n`);
    await shell.shows(BAR);
    shell.type("\x03");
  };
  await db.transaction(interrupt, { idleMs: 30_000, totalMs: 60_000 });
  const [, rows, advice] = await shell.shows(
    /interrupted; (\d+) rows were inserted.*\nTo continue: (.*)\n/,
  );
  const count = db.prepare("SELECT count(*) AS n, count(DISTINCT n) AS different FROM numbers");
  expect(await count.get()).toMatchObject({ n: Number(rows) });
  await shell.shows(/balsa> $/);
  shell.type(`${advice}\n`);
  await shell.shows(/rows inserted\n/);
  expect(await count.get()).toEqual({ n: total, different: total });
  await db.exec("DROP TABLE numbers");
});

test("every long-running command shows a progress bar", {
  timeout: 300_000,
}, async () => {
  await db.exec("CREATE TABLE loaded (n)");
  const exported = join(home, "exported.db");
  for (const argv of [
    ["export", exported, ...flags],
    ["import", exported, "--node", `1=${join(home, "imported")}`],
    ["verify", ...flags],
    ["restore", archive, join(home, "restored.db"), "--latest"],
    ["archive", "verify", archive],
    ["archive", "drill", archive, ...flags],
    ["vacuum", "--node", `${((await cluster.leader()).id % 2) + 1}`, ...flags],
  ]) {
    if (argv[0] === "restore")
      await db.archived((await db.exec("INSERT INTO loaded VALUES (2)")).index);
    const command = balsa(argv);
    expect(await command.ended, command.screen).toBe(0);
    expect(command.screen, argv.join(" ")).toMatch(BAR);
  }
});

test("a command reports that it is waiting when there is no leader", async () => {
  const command = balsa([
    "sql",
    "SELECT 1",
    "--endpoints",
    "127.0.0.1:1",
    "--deadline-ms",
    "60000",
  ]);
  await command.shows(/^waiting for 127.0.0.1:1; --deadline-ms is 60000\n/);
});

async function expectCompletion(argv: readonly string[], setup: string): Promise<void> {
  const bin = mkdtempSync(join(home, "bin-"));
  const program = `#!/bin/sh\nexec "${process.execPath}" "${MAIN}" "$@"\n`;
  writeFileSync(join(bin, "balsa"), program, { mode: 0o755 });
  writeFileSync(join(bin, "unusual.sql"), "");
  const shell = open(argv, { PATH: `${bin}:${process.env["PATH"]}`, TERM: "dumb" });
  shell.type(`${setup}; cd ${bin}; echo ready $HOME\n`);
  await shell.shows(/ready \//);
  // Ctrl-A moves to the beginning of the line.
  shell.type("balsa arch\tdri\t--scr\tunus\t--allow-o\t\x01echo words: \n");
  await shell.shows(/\nwords: balsa archive drill --scratch unusual.sql --allow-other-engine\n/);
}

test("bash completes commands, options and files", async () => {
  await expectCompletion(["bash", "--norc"], "source <(balsa completion bash)");
});

test("zsh completes commands, options and files", { tags: ["zsh"] }, async () => {
  const setup = "bindkey -e; autoload compinit; compinit -u -D; source <(balsa completion zsh)";
  await expectCompletion(["zsh", "-f"], setup);
});

test("fish completes commands, options and files", { tags: ["fish"] }, async () => {
  await expectCompletion(["fish", "--no-config"], "balsa completion fish | source");
});
