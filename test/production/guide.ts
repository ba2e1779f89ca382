/** Follows the production guide and one runbook as printed. The steps depend on each other. */

import assert from "node:assert/strict";
import { join } from "node:path";
import type { ClusterStatus } from "../../src/client/index.ts";
import { shellWord } from "../../src/std/shell-command.ts";
import { until } from "../cli/command.ts";
import { compileExtension } from "../support/data/extension.ts";
import {
  type Block,
  blocksOf,
  blocksRunBy,
  commandsOf,
} from "../support/documents/guide-blocks.ts";
import { runSteps, type Step } from "../support/runner/steps.ts";
import { App } from "./app.ts";
import { Leaks } from "./leaks.ts";
import { type Machines, PROJECT, SHARED_ARCHIVE } from "./machines.ts";
import { S3_ENDPOINT } from "./site.ts";

const GUIDE = blocksRunBy("docs/guides/three-machines.md", import.meta.url);
const CHANGES = blocksRunBy("docs/guides/change-cluster.md", import.meta.url);
const runbook = (headings: RegExp) =>
  blocksOf("docs/operating/runbooks.md").filter(
    ({ heading, kind }) => headings.test(heading) && kind === "commands",
  );
const RUNBOOK = runbook(/by mistake$|^An earlier state/);
const ROTATION = runbook(/^A secret has leaked$/);

const WAIT_MS_MAX = 120_000;
const FIRST = ["db-1", "db-2", "db-3"];
const REPLACED = ["db-1", "db-3", "db-4"];
const PACKAGE = "/usr/local/lib/node_modules/balsa";
const ORDERS = "SELECT * FROM orders ORDER BY id";

function block(heading: string, kind: Block["kind"] = "commands"): Block {
  const found = [...GUIDE, ...CHANGES].find(
    (one) => one.heading.endsWith(heading) && one.kind === kind,
  );
  assert(found, `the guide has no ${kind} under "${heading}"`);
  return found;
}

function withEndpoint(commands: string): string {
  return commands.replace(/s3:[^"]*/, `$&&endpoint=${S3_ENDPOINT}`);
}

/** Counts the commands in a loop once for each host. */
function countCommands(...blocks: Block[]): number {
  const counts = blocks.flatMap(commandsOf).map((command) => {
    const hosts = /^for \w+ in (.*); do/.exec(command)?.[1]?.split(" ");
    return hosts === undefined ? 1 : hosts.length * (command.split("\n").length - 2);
  });
  return counts.reduce((sum, count) => sum + count, 0);
}

/** @returns whether all steps have passed */
export function followGuide(machines: Machines): Promise<boolean> {
  return runSteps(
    (step) => allSteps(machines, step),
    async () => {
      for (const name of [...FIRST, "db-4"].filter((one) => machines.isOn(one)))
        console.log(await machines.run(name, "journalctl -u balsa -n 15").catch(String));
    },
  );
}

async function allSteps(machines: Machines, step: Step): Promise<void> {
  const leaks = new Leaks(machines);
  let app!: App;
  let orders: unknown;

  /** Runs commands on the laptop. With an answer, they run in a terminal, where it is typed. */
  const type = (printed: string, answer?: string) => {
    console.log(printed.trim().replace(/^/gm, "  $ "));
    // A person would see that a loop has ended early.
    const commands = printed.replaceAll("|| break", "|| exit 1");
    if (answer === undefined) return machines.run("laptop", commands);
    const terminal = `SHELL=/bin/bash script -qec ${shellWord(`set -eo pipefail; ${commands}`)} /dev/null`;
    return machines.run("laptop", terminal, `${answer}\n`);
  };
  const onEach = (names: string[], script: string) =>
    Promise.all(names.map((name) => machines.run(name, script)));
  const healthy = async (folder = "production") => {
    const query = `npx balsa status --json --context ${folder} || true`;
    let status!: ClusterStatus;
    const isHealthy = async () => {
      status = JSON.parse(await machines.run("laptop", query));
      return status.problems.length === 0 && status.canLose === 1;
    };
    await until(isHealthy, () => JSON.stringify(status.problems), WAIT_MS_MAX);
    return status;
  };
  const hostsOf = ({ nodes }: ClusterStatus) => nodes.map(({ endpoint }) => endpoint.split(":")[0]);
  const install = async () => {
    const printed = await type(block("Install it").text);
    assert(printed.endsWith(block("Install it", "unknown").text), printed);
  };
  const destroy = async (name: string) => {
    await leaks.inspect(name);
    await machines.erase(name);
  };

  await step("a new cluster takes at most 12 commands, and a replacement at most 5", async () => {
    const blocks = ["Prepare the cluster", "Install it", "Connect your app"].map((at) => block(at));
    // The laptop installs the package too.
    const setUp = 1 + countCommands(...blocks);
    const replacement = countCommands(block("Replace a dead machine"));
    console.log(`  set-up: ${setUp} commands; replacement: ${replacement} commands`);
    assert(setUp <= 12 && replacement <= 5);
  });

  await step("three machines form a cluster, for which an app needs only the URL", async () => {
    await type(withEndpoint(block("Prepare the cluster").text));
    await install();
    const url = (await type(block("Connect your app").text)).trim();
    leaks.addSecret(new URL(url.replace(/@.*/, "@host")).password);
    app = new App(machines, block("Connect your app", "program").text, url);
    await app.start();
    orders = await app.query(ORDERS);
    assert.equal((orders as unknown[]).length, 1_000);
    await type(block("Run it").text);
  });

  await step("each node runs as the user balsa, under the hardened unit", async () => {
    const printed = await onEach(FIRST, INSPECT_NODE);
    for (const one of printed)
      assert.equal(one, "balsa\nNoNewPrivs:\t1\nwritable: /var/lib/balsa\n");
  });

  await step("a node starts by itself after a reboot", async () => {
    const before = machines.initOf("db-1");
    await machines.run("db-1", "systemd-run --no-block systemctl reboot");
    const hasRebooted = () => ![before, null].includes(machines.initOf("db-1"));
    await until(hasRebooted, () => "db-1 does not reboot", WAIT_MS_MAX);
    await machines.untilBooted("db-1");
    await healthy();
    await app.keepsWriting();
  });

  await step("the app keeps writing when the leader loses power", async () => {
    const leader = `${(await healthy()).leader?.address.split(":")[0]}`;
    await leaks.inspect(leader);
    await machines.powerOff(leader);
    await app.keepsWriting();
    await machines.powerOn(leader);
    await healthy();
    assert.deepEqual(await app.missingWrites(), []);
  });

  const [search, undo, , replace] = RUNBOOK.map(({ text }) => `cd production\n${text}`);
  /** Makes the runbook's mistake, and returns the number of that write. */
  const deleteOrders = async () => {
    assert.equal((await app.query("DELETE FROM orders WHERE day < 20 RETURNING id")).length, 400);
    const found = await type(`${search}`);
    const writes = [...found.matchAll(/^ *(\d+) .* main +shop +400 +DELETE FROM orders/gm)];
    assert(writes.length > 0, found);
    return `${Math.max(...writes.map(([, write]) => Number(write)))}`;
  };

  await step("an undo brings deleted rows back", async () => {
    await type(`${undo}`.replaceAll("812", await deleteOrders()), "main");
    assert.deepEqual(await app.query(ORDERS), orders);
  });

  await step("a rewind replaces the database, and discards only later writes", async () => {
    await app.stop();
    await type(`${replace}`.replaceAll("812", await deleteOrders()), "main");
    assert.deepEqual(await app.query(ORDERS), orders);
    assert.deepEqual(await app.missingWrites(), []);
    await app.start();
  });

  const pidsOf = (names: string[]) => onEach(names, "systemctl show --property MainPID balsa");

  await step("a line in a machine's node.env stops the loop until the folder has it", async () => {
    await machines.run("db-1", "echo BALSA_READERS_MAX=3 >> /etc/balsa/node.env");
    const before = await pidsOf(FIRST);
    await assert.rejects(type(block("Settings").text), /renew --set BALSA_READERS_MAX=3/);
    assert.deepEqual(await pidsOf(FIRST), before);
    await type(block("Settings").text.replace("renew", "renew --set BALSA_READERS_MAX=3"));
    assert.deepEqual(
      await onEach(FIRST, PRINT_SETTINGS),
      FIRST.map(() => SETTINGS),
    );
    await app.keepsWriting();
  });

  await step("a setting with which the node cannot start reaches only one machine", async () => {
    const change = (flags: string) => type(block("Settings").text.replace(/--set \S+/, flags));
    const before = await pidsOf(FIRST.slice(1));
    await assert.rejects(change("--set NODE_OPTIONS=--unknown"), /the node has not started/);
    const second = "ssh db-2 balsa install - < production/db-2.balsa";
    await assert.rejects(type(second), /would stop all writes/);
    assert.deepEqual(await pidsOf(FIRST.slice(1)), before);
    await change("--remove NODE_OPTIONS");
    await healthy();
  });

  await step(
    "an extension is added while all nodes are stopped, and never runs as root",
    async () => {
      const project = join(machines.disk("laptop"), PROJECT);
      compileExtension(project, "vec0", "REFUSES_ROOT_ON_MACHINES");
      const commands = block("Extensions").text;
      await assert.rejects(type(commands.replace("systemctl stop balsa", "true")), /Stop the apps/);
      await app.stop();
      await type(commands);
      await app.start();
      assert.equal((await app.query("SELECT id FROM orders WHERE id = 1 AND times(id)")).length, 1);
    },
  );

  await step("all secrets are replaced while the app runs, with two deploys", async () => {
    const [begin, change, distrust, finish, restore] = ROTATION.map(({ text }) =>
      withEndpoint(text),
    );
    const deploy = async (printed: string) => {
      const url = `${/^balsa:\/\/.*/m.exec(printed)}`.trim();
      leaks.addSecret(`${/balsa_[\w-]+/.exec(url)}`);
      await app.deploy(url);
    };
    const beforeRotation = new Date().toISOString();
    await type("cp -a production stolen");
    await deploy(await type(`${begin}`));
    await type(`${change}`, "production");
    await deploy(await type(`${distrust}`));
    await type(`${finish}`, "production");
    await type(`${restore}`.replace(/(?<=--at )\S+/, beforeRotation));
    await assert.rejects(type("npx balsa user list --context stolen"), /unknown CA/);
    await app.keepsWriting();
  });

  await step("a dead machine is replaced", async () => {
    await destroy("db-2");
    // For a few seconds after a power cut, the leader cannot tell that the machine is dead.
    const members = () => machines.run("laptop", "npx balsa member list --context production");
    const isNoticed = async () => /db-2:\d+ +voter +no /.test(await members());
    await until(isNoticed, () => "db-2 still counts as connected", WAIT_MS_MAX);
    await type(block("Replace a dead machine").text);
    assert.deepEqual(hostsOf(await healthy()).sort(), REPLACED);
    await app.keepsWriting();
  });

  await step("the nodes use renewed certificates without a restart", async () => {
    const pids = () => pidsOf(REPLACED);
    const serials = () => onEach(REPLACED, `node -e ${shellWord(PRINT_SERIAL)}`);
    const [pidsBefore, serialsBefore] = [await pids(), await serials()];
    await type(block("Renew the certificates").text);
    const areNew = async () => (await serials()).every((one) => !serialsBefore.includes(one));
    await until(areNew, () => "a node still presents its old certificate", WAIT_MS_MAX);
    assert.deepEqual(await pids(), pidsBefore);
    await healthy();
    await app.keepsWriting();
  });

  await step("empty machines rebuild the cluster from the folder and the archive", async () => {
    await app.stop();
    for (const name of REPLACED) await destroy(name);
    await Promise.all(FIRST.map((name) => machines.powerOn(name)));
    await type(block("Rebuild a lost cluster").text, "production");
    await install();
    await app.start();
    await app.stop();
    assert.deepEqual(await app.query(ORDERS), orders);
    assert.deepEqual(
      await onEach(FIRST, PRINT_SETTINGS),
      FIRST.map(() => SETTINGS),
    );
    assert.equal((await onEach(FIRST, "find /root /var/tmp -name '*.balsa'")).join(""), "");
  });

  await step("no request of the app has failed, and no acknowledged write is missing", async () => {
    console.log(`  ${app.acknowledged.length} acknowledged writes`);
    assert.deepEqual(await app.missingWrites(), []);
    assert.equal(app.errors, "");
  });

  await step("no machine has the CA's key, and no journal or command line a secret", async () => {
    for (const name of FIRST) await leaks.inspect(name);
    assert.deepEqual(leaks.find(), []);
  });

  await step("machines share a directory as their archive, with one uid", async () => {
    for (const host of FIRST) {
      await type(block("Uninstall").text.replaceAll("db-1", host));
      assert.equal(await machines.run(host, FIND_INSTALLED), "");
      await machines.run(host, "npm install --global ./balsa-*.tgz");
    }
    // The user balsa gets another uid here than it would get on the other machines.
    await machines.run("db-1", "useradd --system other");
    await type(`npx balsa init db-1 db-2 db-3 --archive ${SHARED_ARCHIVE} --dir shared`);
    await machines.run("db-1", `chmod o= ${PACKAGE}`);
    const dryRun = "ssh db-1 balsa install - --dry-run < shared/db-1.balsa";
    await assert.rejects(type(dryRun), /cannot run .* umask/);
    await machines.run("db-1", `chmod o=rx ${PACKAGE}`);
    assert.match(await type(dryRun), /would run useradd/);
    assert.equal(await machines.run("db-1", FIND_INSTALLED), "");
    for (const host of FIRST) await type(`ssh ${host} balsa install - < shared/${host}.balsa`);
    await healthy("shared");
    const uids = await onEach(FIRST, `id -u balsa; stat -c %u ${SHARED_ARCHIVE.pathname}`);
    assert.equal(new Set(uids.join("").trim().split("\n")).size, 1, uids.join());
    await type("npx balsa sql 'CREATE TABLE notes (text)' --context shared");
    assert.match(await type("npx balsa archive search notes --context shared"), /CREATE TABLE/);
  });
}

/** Prints the node's user and restrictions. Even root can write only where the unit allows it. */
const INSPECT_NODE = `pid=$(systemctl show --property MainPID --value balsa)
ps -o user= -p $pid
grep NoNewPrivs /proc/$pid/status
for dir in /etc/balsa /usr/local /root /var/lib /var/lib/balsa; do
  if nsenter --target $pid --mount test -w $dir; then echo "writable: $dir"; fi
done`;

const PRINT_SERIAL = `const socket = tls.connect(4001, { rejectUnauthorized: false }, () => {
  console.log(socket.getPeerCertificate().serialNumber);
  socket.destroy();
})`;

const FIND_INSTALLED = `getent passwd balsa || true
find /etc /var/lib -name "*balsa*"`;

/** Reads the settings from the running process. */
const PRINT_SETTINGS = `pid=$(systemctl show --property MainPID --value balsa)
grep -zE "^BALSA_(ARCHIVE_KEEP_DAYS|READERS_MAX)=" /proc/$pid/environ | sort -z | xargs -0`;
const SETTINGS = "BALSA_ARCHIVE_KEEP_DAYS=30 BALSA_READERS_MAX=3\n";
