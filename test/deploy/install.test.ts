/** Installs a machine's file into a directory, without starting its node. */

import { execSync } from "node:child_process";
import {
  existsSync,
  readdirSync,
  readFileSync,
  statSync,
  utimesSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { digestsOf } from "../../src/deploy/folder/configuration.ts";
import type { Variables } from "../../src/deploy/folder/settings-files.ts";
import { install } from "../../src/deploy/machine/install-steps.ts";
import { hasOtherSettings } from "../../src/deploy/machine/installation.ts";
import type { SetupCaller } from "../../src/deploy/setup-events.ts";
import { fromWindows, newSite } from "./new-folder.ts";

async function newMachine() {
  const site = await newSite();
  await site.create();
  const dir = join(site.home, "o'neil");
  const caller: SetupCaller = {
    onEvent: site.onEvent,
    withSignal: (_kept, run) => run(new AbortController().signal),
  };
  const run = (dryRun = false) =>
    install(site.machineFile, { dir, dryRun, program: "balsa" }, caller);
  return { site, dir, run, environment: join(dir, "config/node.env") };
}

test("a dry run reports the changes, and makes none", async () => {
  const { site, dir, run, environment } = await newMachine();
  expect(await run(true)).toEqual({ isPrepared: true, status: 0 });
  expect(site.texts.join("")).toContain(`would write ${environment}\n`);
  expect([existsSync(dir), readdirSync(join(site.home, "archive"))]).toEqual([false, []]);
});

test("install keeps the machine's own lines from Windows, and refuses those it could lose", async () => {
  const { site, dir, run, environment } = await newMachine();
  await run();
  const read = () => readFileSync(environment, "utf8");
  const clean = read().replace(/^BALSA_LISTEN=.*/m, `BALSA_LISTEN=${site.address}`);
  writeFileSync(environment, fromWindows(clean));
  utimesSync(environment, 1, 1);
  await run();
  expect(read()).toBe(clean);
  // The time tells a later run that a running node has not read this text.
  expect(statSync(environment).mtimeMs).toBeGreaterThan(1_000);
  writeFileSync(environment, clean.replace(/^BALSA_PEERS=.*\n/m, ""));
  await run();
  expect(read()).toBe(clean);

  const refusals = [
    [fromWindows(`BALSA_ARCHIVE_KEEP_DAYS=90\n${clean}`), /--set BALSA_ARCHIVE_KEEP_DAYS=90/],
    [clean.replace(/^BALSA_DIR=.*/m, "$& # the large disk"), /line 3 of .* has a comment/],
    [`${clean}BALSA_ADVERTISE=localhost\n`, /BALSA_ADVERTISE is invalid/],
    [`${clean}BALSA_ADVERTISE=0.0.0.0:4001\n`, /no other node can connect/],
    [clean.replace(/^BALSA_DIR=.*/m, "BALSA_DIR=data"), /must be an absolute path/],
    [`${clean}BALSA_INSECURE=1\n`, /BALSA_INSECURE=1: leave it out/],
  ] as const;
  for (const [text, reason] of refusals) {
    writeFileSync(environment, text);
    await expect(run()).rejects.toThrow(reason);
    expect(read()).toBe(text);
  }
  expect(readdirSync(dir).sort()).toEqual(["config", "data"]);
  expect(readdirSync(site.home).sort()).toEqual(["archive", "o'neil", "production"]);
});

test("a node that has started with other settings is recognized", () => {
  const wanted = { BALSA_LISTEN: "127.0.0.1:4001", BALSA_PEERS: "1=db-1:4001", TZ: "UTC" };
  const differs = (more: Variables) =>
    hasOtherSettings({ ...wanted, ...more }, wanted, digestsOf("HTTPS_PROXY", "http://former"));
  const others: Variables[] = [
    { BALSA_ARCHIVE_KEEP_DAYS: "90" },
    { BALSA_DIR: "/other" },
    { BALSA_LISTEN: "127.0.0.1:4002" },
    { NODE_OPTIONS: "--max-old-space-size=100" },
    { HTTPS_PROXY: "http://former" },
    { TZ: "Asia/Tokyo" },
  ];
  expect(others.filter((more) => !differs(more))).toEqual([]);
  expect(hasOtherSettings({}, { NODE_OPTIONS: "--no-warnings" }, [])).toBe(true);
  expect(differs({ BALSA_PEERS: "1=db-1:4001,2=db-2:4001", PATH: "/bin" })).toBe(false);
});

test("the start command passes the file's variables, and none of the shell's", async () => {
  const { site, dir, run } = await newMachine();
  await run();
  const [, command = ""] = /start the node with: (.*) balsa serve/.exec(site.texts.join("")) ?? [];
  const env = { ...process.env, BALSA_INSECURE: "1", NODE_OPTIONS: "--no-warnings" };
  const printed = execSync(`${command} env`, { env, encoding: "utf8" });
  expect(printed).toContain(`BALSA_DIR=${dir}/data\n`);
  expect(printed).not.toMatch(/BALSA_INSECURE|NODE_OPTIONS/);
});
