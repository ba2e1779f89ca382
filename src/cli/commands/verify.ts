/** `balsa verify`: runs the content check now, and shows which tables differ between the nodes. */

import type { Command } from "commander";
import { ClusterAdmin } from "../../client/admin/cluster-admin.ts";
import {
  type ComparedTable,
  compareContents,
  differenceText,
  type NodeContent,
  readContents,
} from "../../client/admin/compare-nodes.ts";
import { CATALOG_NAME, SCHEMA_NAME } from "../../engine/shared/content/round-file.ts";
import type { CheckResultResponse } from "../../wire/generated/messages.ts";
import { type ConnectionOptions, connectionOptions, securityOf } from "../connection-options.ts";
import { indentedJson } from "../output.ts";
import { CliError, EXIT, type ExitCode, type Finish, type Output } from "../result.ts";
import { untilInterrupt, withInterrupt } from "../shutdown.ts";

interface VerifyOptions extends ConnectionOptions {
  readonly deep?: boolean;
  readonly json?: boolean;
}

export function define(command: Command, output: Output, finish: Finish): void {
  command.description(
    "compare the contents of all nodes at the same log index, table by table, and repair those that differ",
  );
  connectionOptions(
    command,
    "for finding the leader, and for a node to respond or catch up",
    30_000,
  );
  command
    .option("--deep", "also check each database file for damage (PRAGMA integrity_check)")
    .option("--json", "print the result as JSON")
    .action(async (options) => finish(await verifyNodes(options, output)));
}

async function verifyNodes(options: VerifyOptions, output: Output): Promise<ExitCode> {
  const { endpoints, deep = false, deadlineMs } = options;
  let total = 0;
  const onProgress = (node: number, { table, rows, filesLeft }: CheckResultResponse) => {
    total = Math.max(total, filesLeft);
    if (table === "") return;
    const step = `node ${node}: ${rows} rows of ${table}`;
    output.progress({ step, done: total - filesLeft, total, unit: "files" });
  };
  output.progress({ step: "taking snapshots", done: 0, total: 1, unit: "files" });
  const admin = new ClusterAdmin({ endpoints, deadlineMs, ...securityOf(options) });
  const kept = "the comparison is incomplete, and the nodes finish only its current round";
  const contents = await withInterrupt(kept, (signal) =>
    untilInterrupt(signal, readContents(admin, { deep, deadlineMs, onProgress, signal })),
  ).finally(() => admin.close());
  return report(contents, options, output);
}

/** Whether the table or schema fails in the same way on all nodes. */
function isUnreadableEverywhere({ same, nodes }: ComparedTable): boolean {
  return same && nodes[0]?.hash?.startsWith("unreadable") === true;
}

function report(
  contents: readonly NodeContent[],
  { json = false, deep = false }: VerifyOptions,
  output: Output,
): ExitCode {
  const tables = compareContents(contents);
  const differing = tables.filter(({ same }) => !same);
  const damaged = contents.filter(({ damage }) => damage.length > 0);
  const unreadable = tables.filter(isUnreadableEverywhere);
  const isSame = differing.length + unreadable.length === 0;
  const index = contents[0]?.index ?? 0;
  if (json) {
    const damage = contents.map(({ node: id, damage: lines, unchecked }) => ({
      id,
      lines,
      unchecked,
    }));
    const result = { same: isSame, index, tables, damage };
    output.out(indentedJson(result));
  } else {
    for (const table of differing) output.out(`${differenceText(table)}\n`);
    for (const { name, nodes } of unreadable)
      output.out(`${name} was not compared on any node: ${nodes[0]?.hash}\n`);
    for (const { node, damage } of damaged) {
      for (const line of damage) output.out(`node ${node} is damaged: ${line}\n`);
    }
    const unchecked = contents.flatMap((one) =>
      one.unchecked.map((line) => `node ${one.node}: ${line}\n`),
    );
    for (const line of unchecked) output.out(line);
    const ids = contents.map(({ node }) => node).join(", ");
    const checked = deep && damaged.length + unchecked.length === 0 ? ", and undamaged" : "";
    const databases = tables.filter(({ name }) => name.endsWith(SCHEMA_NAME)).length;
    const where = databases > 1 ? `in ${databases} databases, from` : "at";
    const count = tables.filter(({ name }) => name !== CATALOG_NAME).length - databases;
    const what = `${count} tables ${where} log index ${index}`;
    if (isSame) output.out(`nodes ${ids} are the same${checked}: ${what}\n`);
  }
  if (contents.length < 2) {
    throw new CliError(EXIT.failed, "the cluster has one node, so there is nothing to compare");
  }
  return isSame && damaged.length === 0 ? EXIT.ok : EXIT.failed;
}
