/** Compares the running nodes and the archive with the model. */

import { readFileSync } from "node:fs";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { expect } from "vitest";
import { connect, type NodeStatus } from "../../../src/client/index.ts";
import { type Operator, SETTLE } from "./operator.ts";

export const SETTINGS = ["BALSA_ARCHIVE_KEEP_DAYS", "BALSA_MAX_STATEMENTS", "SHOP_MOTTO"];

export async function check(operator: Operator): Promise<void> {
  await operator.app.progress();
  await checkNodes(operator);
  await checkRestore(operator);
  await operator.app.progress();
}

/** Waits until the members are the model's, and the running ones have the app's writes. */
export async function settled(operator: Operator): Promise<NodeStatus[]> {
  const { site, model, app, running } = operator;
  const addresses = (machines: number[]) => machines.map((one) => site.address(one)).sort();
  const { index } = app.acknowledged;
  let latest: NodeStatus[] = [];
  const state = async () => {
    const { nodes, leader, problems } = await operator.status(running);
    latest = nodes.flatMap(({ status }) => status ?? []);
    const all = nodes.flatMap(({ endpoint, status }) => (status ? { endpoint, ...status } : []));
    const members = all.find(({ id }) => id === leader?.id)?.members ?? [];
    return {
      members: members.map(({ address, role }) => `${address} ${role}`).sort(),
      current: all.flatMap((one) => (one.appliedIndex >= index ? one.endpoint : [])).sort(),
      problems: model.stopped === null && running.length >= 3 ? problems : [],
    };
  };
  await expect.poll(state, SETTLE).toEqual({
    members: addresses(model.machines).map((address) => `${address} voter`),
    current: addresses(running),
    problems: [],
  });
  return latest;
}

/** Looks at the running processes, because a file may not be in effect yet. */
async function checkNodes(operator: Operator): Promise<void> {
  const { model, app } = operator;
  const nodes = await settled(operator);
  for (const { id, pid, extensions = "" } of nodes) {
    const lines = readFileSync(`/proc/${pid}/environ`, "utf8").split("\0");
    const variables = new Map(lines.map((line) => line.split(/=(.*)/s, 2) as [string, string]));
    expect({
      id,
      settings: new Map([...variables].filter(([name]) => SETTINGS.includes(name))),
      archive: variables.get("BALSA_ARCHIVE"),
      extensions: (extensions.match(/\w+(?= \w+)/g) ?? []).sort(),
    }).toEqual({
      id: expect.toBeOneOf([...model.usedIds]),
      settings: model.settings,
      archive: `file://${model.archive}`,
      extensions: [...model.extensions.keys()].sort(),
    });
  }
  // The leader executes these calls, and the other nodes must have the same code.
  const codes = nodes.map(({ proceduresVersion, extensions }) => [proceduresVersion, extensions]);
  expect(codes).toEqual(nodes.map(() => codes[0]));
  for (const [name, factor] of model.extensions)
    expect(await app.db.prepare(`SELECT ${name}_times(1)`).pluck().get()).toBe(factor);
  if (model.procedures === null) expect(nodes[0]?.proceduresVersion).toBeUndefined();
  else expect(await app.db.procedures<{ version(): number }>().version()).toBe(model.procedures);
}

/** Restores with a copy of the folder, and expects each write that is reported as archived. */
async function checkRestore(operator: Operator): Promise<void> {
  const { app } = operator;
  const { number, index } = app.acknowledged;
  await app.db.archived(index);
  app.archived = number;
  const copy = operator.copyFolder();
  await requireRestored(operator, number, ["--context", copy]);
}

/**
 * Requires that `balsa restore --latest` produces the app's writes up to a number.
 * @param hasLeft whether it must be refused instead, and name an index that does
 */
export async function requireRestored(
  operator: Operator,
  number: number,
  flags: string[],
  hasLeft = false,
): Promise<void> {
  const path = join(operator.newDirectory("restored"), "app.db");
  // A recovery or a rebuild adds a cluster to the archive, and `restore` then asks for its id.
  const [node] = await settled(operator);
  const target = ["--database", "main", "--cluster", `${node?.clusterId}`];
  const restore = (...point: string[]) =>
    operator.attempt("restore", ...flags, path, ...point, ...target);
  const latest = await restore("--latest");
  const index = /use --index (\d+)/.exec(latest.err)?.[1] ?? "none";
  const { code, out, err } = hasLeft ? await restore("--index", index) : latest;
  expect(code, out + err).toBe(0);
  const file = new Sqlite(path, { readonly: true });
  const count = file.prepare("SELECT count(*) FROM writes WHERE number <= ?").pluck().get(number);
  file.close();
  expect(count, "the restored writes").toBe(number);
}

/** Waits until the nodes reject a URL's token. */
export async function requireRevoked(url: string): Promise<void> {
  const outcome = async () => {
    await using db = connect(url);
    return await db.exec("SELECT 1").catch((error: unknown) => error);
  };
  await expect.poll(outcome, SETTLE).toMatchObject({ code: "UNAUTHENTICATED" });
}
