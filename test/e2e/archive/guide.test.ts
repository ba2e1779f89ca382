/** The commands of docs/guides/backups.md, word for word, in a network of their own. */

import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import Database from "better-sqlite3";
import { expect, test } from "vitest";
import { MAIN } from "../../cli/command.ts";

/** The page's code blocks that begin with a command. */
function commandsOf(page: string): string[] {
  const blocks = [...page.matchAll(/^```(\w*)\n([\s\S]*?)^```$/gm)];
  const commands = blocks.filter(([, language]) => language === "").map(([, , text = ""]) => text);
  return commands.filter((text) => /^(mkdir|npx|date|rm) /.test(text));
}

const SETUP = `set -eu
ip link set lo up
npx() { shift; "${process.execPath}" "${MAIN}" "$@"; }
start() {
  "$@" > node.log 2>&1 &
  for attempt in $(seq 100); do
    npx balsa sql --endpoints 127.0.0.1:4001 "SELECT 1" > /dev/null 2>&1 && return
    sleep 0.2
  done
  cat node.log
  exit 1
}
# A function in the background is a shell, and the node its child.
stop() {
  children=$(cat /proc/$!/task/$!/children)
  kill $children
  wait $! || true
}
`;

test("the commands of the guide about backups work", {
  tags: ["root"],
  timeout: 300_000,
}, async () => {
  const [serve = "", write = "", status = "", undo = "", again = "", drill = "", ...rest] =
    commandsOf(readFileSync("docs/guides/backups.md", "utf8"));
  expect(rest).toEqual([]);
  const dir = mkdtempSync(join(tmpdir(), "balsa-guide-"));
  try {
    const script = [
      SETUP,
      `serve() {\n${serve.replace("mkdir", "mkdir -p")}}\nstart serve`,
      // The reader of the page needs some seconds too.
      ...[write, "sleep 12", status, undo, "stop", again, "start serve", "sleep 12", drill, "stop"],
    ].join("\n");
    writeFileSync(join(dir, "guide.sh"), script);
    const run = promisify(execFile);
    const { stdout } = await run("unshare", ["--net", "bash", "guide.sh"], { cwd: dir });
    expect(stdout).toMatch(
      /can be restored: entry \d+ .*stored values (verified )?as of entry \d+/s,
    );
    expect(stdout).toMatch(
      /all objects are intact.*the same as on one running node at entry 1\d{9}\n$/s,
    );
    const file = new Database(join(dir, "city.db"), { readonly: true });
    const cities = file.prepare("SELECT name FROM city").pluck().all();
    file.close();
    expect(cities).toEqual(["Lisboa", "Porto"]);
  } finally {
    rmSync(dir, { recursive: true, force: true });
  }
});
