/** The documented operations. Each follows its document, and updates the model. */

import { randomBytes } from "node:crypto";
import { appendFileSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect } from "vitest";
import { removeDirectory } from "../../../src/std/files.ts";
import { hashToken } from "../../../src/tls/token.ts";
import { compileExtension } from "../../support/data/extension.ts";
import { check, requireRestored, requireRevoked, SETTINGS, settled } from "./checks.ts";
import type { Operator } from "./operator.ts";

/** docs/guides/three-machines.md */
export async function found(op: Operator): Promise<void> {
  const { site, model } = op;
  const flags = ["--set", newSetting(op), ...newProcedures(op)];
  if (op.pick([true, false])) flags.push(...newExtension(op));
  await site.init(model.machines, flags.map((flag) => `'${flag}'`).join(" "));
  await site.bringUp(...model.machines);
  await op.app.deploy(await op.run("user", "add", "shop", "--role", "write", "--print-url"));
}

function newSetting(op: Operator): string {
  const name = op.pick(SETTINGS);
  const value = name.startsWith("BALSA_") ? `${op.unique()}` : `"a" #${op.unique()} = $HOME`;
  op.model.settings.set(name, value);
  return `${name}=${value}`;
}

function newProcedures(op: Operator): string[] {
  const path = join(op.newDirectory("build"), "procedures.mjs");
  op.model.procedures = op.unique();
  writeFileSync(path, `export const version = () => ${op.model.procedures};\n`);
  return ["--procedures", path];
}

/** Builds an extension, or another version of one, which the app's writes then use. */
function newExtension(op: Operator): string[] {
  const [name, factor] = [op.pick(["geo", "vec"]), op.unique()];
  const definitions = [`PREFIX="${name}_"`, `FACTOR=${factor}`];
  const path = compileExtension(op.newDirectory("build"), name, ...definitions);
  op.model.extensions.set(name, factor);
  op.app.function = `${name}_times`;
  return ["--extension", `${path}#deterministic`];
}

// docs/guides/change-cluster.md

async function setSetting(op: Operator): Promise<void> {
  await op.renew(["--set", newSetting(op)]);
}

async function removeSetting(op: Operator): Promise<void> {
  if (op.model.settings.size === 0) await setSetting(op);
  const name = op.pick([...op.model.settings.keys()]);
  op.model.settings.delete(name);
  await op.renew(["--remove", name], /has no \w+ to remove/);
}

async function changeProcedures(op: Operator): Promise<void> {
  await op.renew(newProcedures(op));
}

async function changeExtension(op: Operator): Promise<void> {
  await startMachine(op);
  await op.app.stop();
  await settled(op);
  const copy = op.copyFolder();
  await op.change(["renew", ...newExtension(op)]);
  await op.refused(op.pick(op.running), /changes the extensions/);
  await op.site.stop(...op.model.machines);
  await op.rollOut();
  op.oldCopies.push(copy);
  await op.restartApp();
}

async function moveArchive(op: Operator): Promise<void> {
  op.model.archive = op.newDirectory("backup");
  await op.renew(["--archive", `file://${op.model.archive}`]);
}

/** Adds a setting on one machine, and then adopts or discards it. */
async function editMachine(op: Operator, remedy: "adopt" | "discard"): Promise<void> {
  await startMachine(op);
  const [machine, name, value] = [op.pick(op.running), op.pick(SETTINGS.slice(0, 2)), op.unique()];
  appendFileSync(join(op.site.dir(machine), "config/node.env"), `${name}=${value}\n`);
  await op.site.stop(machine);
  op.site.start(machine);
  await settled(op);
  await op.change(["renew"]);
  const message = await op.refused(machine, /this machine has what the folder lacks/);
  if (remedy === "discard") return op.install(machine, "--discard");
  op.model.settings.set(name, `${value}`);
  await op.renew(`${/use balsa renew (.*)/.exec(message)?.[1]}`.split(" "));
}

/** A colleague changes a setting and adds a machine with a copy that lacks a change. */
async function useOldCopy(op: Operator): Promise<void> {
  await startMachine(op);
  if (op.oldCopies.length === 0) await setSetting(op);
  const [copy, spare] = [op.copyFolder(op.pick(op.oldCopies)), op.spareMachine()];
  const inCopy = (...argv: string[]) => op.attempt(...argv, "--context", copy);
  // After a rotation or a rebuild, the copy may not reach the cluster or know its machines.
  await inCopy("renew", "--set", `SHOP_MOTTO=${op.unique()}`);
  const anyReason = /old copy|newer file|but this file is for node|cannot read|no such file/;
  await op.refused(op.pick(op.running), anyReason, [], copy);
  if ((await inCopy("machine", "add", op.site.address(spare))).code !== 0) return;
  op.requireNewId(spare, copy);
  await op.run("machine", "remove", op.site.address(spare));
}

// docs/operating/reference.md

async function rotateKey(op: Operator): Promise<void> {
  const path = join(op.site.folder, "archive.key");
  const [old, key] = [readFileSync(path, "utf8"), `${randomBytes(32).toString("hex")}\n`];
  writeFileSync(path, old + key);
  await op.renew([]);
  await check(op);
  writeFileSync(path, key + old);
  await op.renew([]);
}

async function replaceToken(op: Operator): Promise<void> {
  const old = op.app.url;
  await deployNewToken(op);
  await op.run("user", "token", "shop", "--remove", hashToken(tokenOf(old)).slice(0, 12));
  await requireRevoked(op.app.url.replace(tokenOf(op.app.url), tokenOf(old)));
}

async function deployNewToken(op: Operator): Promise<void> {
  await op.app.deploy(await op.run("user", "token", "shop", "--print-url"));
}

function tokenOf(url: string): string {
  return `${/balsa_[\w-]+/.exec(url)?.[0]}`;
}

// docs/guides/three-machines.md and change-nodes.md

async function renewCertificates(op: Operator): Promise<void> {
  await op.change(["renew"]);
  await op.rollOut();
}

async function stopMachine(op: Operator): Promise<void> {
  await startMachine(op);
  op.model.stopped = op.pick(op.running);
  await op.site[op.pick(["stop", "kill"] as const)](op.model.stopped);
}

/** Starts the stopped machine, if there is one. */
async function startMachine(op: Operator): Promise<void> {
  if (op.model.stopped === null) return;
  op.site.start(op.model.stopped);
  op.model.stopped = null;
  await settled(op);
}

async function addMachine(op: Operator): Promise<void> {
  await startMachine(op);
  if (op.model.machines.length > 3) await removeMachine(op);
  await enlist(op, ["add"]);
}

/** Runs `balsa machine` with a spare machine as its last argument, and installs that machine. */
async function enlist(op: Operator, argv: string[], machine = op.spareMachine()): Promise<void> {
  await op.change(["machine", ...argv, op.site.address(machine)]);
  op.requireNewId(machine);
  op.model.machines.push(machine);
  await op.install(machine);
  await settled(op);
}

async function removeMachine(op: Operator): Promise<void> {
  await startMachine(op);
  if (op.model.machines.length <= 3) await addMachine(op);
  const machine = op.pick(op.running);
  await op.change(["machine", "remove", op.site.address(machine)], /is not in the cluster/);
  await op.site.stop(machine);
  op.model.machines = op.model.machines.filter((one) => one !== machine);
  await settled(op);
}

async function replaceMachine(op: Operator): Promise<void> {
  if (op.model.stopped === null) await stopMachine(op);
  await settled(op);
  const dead = Number(op.model.stopped);
  Object.assign(op.model, { machines: op.running, stopped: null });
  await enlist(op, ["replace", op.site.address(dead)]);
}

async function rebuild(op: Operator): Promise<void> {
  const { site, model, app } = op;
  await loseMachines(op, model.machines);
  while (model.machines.length < 3) model.machines.push(op.spareMachine());
  await op.change(["rebuild", ...model.machines.map((one) => site.address(one)), "--yes"]);
  for (const machine of model.machines) op.requireNewId(machine);
  await op.rollOut();
  await op.restartApp(app.archived);
}

/** Destroys a majority while the app is writing, and so causes an outage. */
async function loseMachines(op: Operator, lost: number[]): Promise<void> {
  await op.app.progress();
  await Promise.all(lost.map((machine) => op.site.kill(machine)));
  await op.app.abandon();
  for (const machine of lost) removeDirectory(join(op.site.dir(machine), "data"));
  op.model.machines = op.model.machines.filter((machine) => !lost.includes(machine));
  op.model.stopped = null;
}

// docs/operating/runbooks.md

async function recover(op: Operator): Promise<void> {
  const { site, model, app } = op;
  const [survivor, kept] = [op.pick(op.running), app.acknowledged.number];
  await settled(op);
  const others = model.machines.filter((machine) => machine !== survivor);
  await loseMachines(op, others);
  await site.stop(survivor);
  await site.run(`balsa recover --dir ${site.dir(survivor)}/data --yes`);
  site.start(survivor);
  await op.restartApp(kept);
  while (model.machines.length < 3) await enlist(op, ["add"]);
}

async function rotateSecrets(op: Operator): Promise<void> {
  const { site, model, app } = op;
  await startMachine(op);
  const old = { url: app.url, archive: model.archive, number: app.archived, copy: op.copyFolder() };
  model.archive = op.newDirectory("backup");
  for (const step of [
    ["begin", "--archive", `file://${model.archive}`],
    ["switch", "--yes"],
    ["distrust"],
  ]) {
    await op.change(["rotate", ...step]);
    await op.rollOut();
    if (step[0] !== "switch") await deployNewToken(op);
    await check(op);
  }
  await op.change(["rotate", "finish", "--yes"], /no rotation is in progress/);
  await op.run("archive", "drill");
  op.oldCopies.push(old.copy);

  await requireRevoked(app.url.replace(tokenOf(app.url), tokenOf(old.url)));
  const thief = ["--context", old.copy, "--tls-ca", join(site.folder, "certs/ca.pem")];
  const hosts = await op.attempt("user", "list", ...thief, "--deadline-ms", "2000");
  expect(hosts.code, "the exit status with the old CA's certificate").not.toBe(0);
  const keys = ["--archive-key", join(site.folder, "former-archives.key")];
  const flags = [...keys, "--context", site.folder, `file://${old.archive}`];
  await requireRestored(op, old.number, flags, true);
}

export const OPERATIONS: { readonly [name: string]: (op: Operator) => Promise<void> } = {
  setSetting,
  removeSetting,
  changeProcedures,
  changeExtension,
  moveArchive,
  adoptEdit: (op) => editMachine(op, "adopt"),
  discardEdit: (op) => editMachine(op, "discard"),
  useOldCopy,
  rotateKey,
  replaceToken,
  renewCertificates,
  stopMachine,
  addMachine,
  removeMachine,
  replaceMachine,
  rebuild,
  recover,
  rotateSecrets,
};
