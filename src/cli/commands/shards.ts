/** `balsa shards`: spreads named databases over several clusters. */

import { type Command, Option } from "commander";
import { joinLines, linesOf } from "../../std/terminal-text.ts";
import { type MoveOptions, ShardAdmin } from "../../toolkit/shards/index.ts";
import { type ConnectionOptions, clientOptions, connectionOptions } from "../connection-options.ts";
import { parseInteger } from "../options.ts";
import { CliError, EXIT, type Output } from "../result.ts";
import { withInterrupt } from "../shutdown.ts";
import { formatTable, right } from "../table.ts";

interface ShardsOptions extends ConnectionOptions {
  readonly weight?: number;
  readonly json?: boolean;
  readonly keep?: string;
  readonly to?: string;
  readonly unpin?: boolean;
  readonly abort?: boolean;
  readonly dryRun?: boolean;
  readonly maxPauseMs?: number;
}

interface Context {
  readonly admin: ShardAdmin;
  readonly options: ShardsOptions;
  readonly output: Output;
}

export function define(shards: Command, output: Output): void {
  shards.description("spread databases over several clusters; a preview (docs/guides/shards.md)");
  const subcommand = (
    name: string,
    description: string,
    run: (context: Context, ...args: string[]) => Promise<void>,
  ) => {
    const command = connectionOptions(
      shards.command(name).description(description),
      "for each request",
      10_000,
    );
    return command.action(async () => {
      const options = command.opts<ShardsOptions>();
      const admin = new ShardAdmin(clientOptions(options));
      await run({ admin, options, output }, ...command.args).finally(() => admin.close());
    });
  };
  const pause = () =>
    new Option(
      "--max-pause-ms <ms>",
      "how long a database's writes may wait (default: while its copy makes progress)",
    ).argParser(parseInteger(100, 600_000));
  subcommand("add", "add a cluster as a shard, or change its weight", add)
    .argument("<name>", "name of the shard")
    .argument("<endpoints>", "its nodes, as all clients reach them: HOST:PORT,…")
    .option(
      "--weight <n>",
      "its relative share of the databases (default: 1)",
      parseInteger(1, 1_000_000),
    );
  subcommand("status", "show the shards, unfinished moves and problems", status).option(
    "--json",
    "print JSON, with each shard's databases",
  );
  subcommand("move", "move a database while it is in use", move)
    .argument("<database>", "database to move")
    .option("--to <shard>", "move it to this shard, and pin it there")
    .addOption(new Option("--unpin", "move it to where rebalance would").conflicts("to"))
    .addOption(new Option("--abort", "end an interrupted move").conflicts(["to", "unpin"]))
    .addOption(pause());
  subcommand("rebalance", "give each shard its share of the databases", rebalance)
    .option("--dry-run", "only list the moves")
    .addOption(pause());
  subcommand("drain", "move all databases away from a shard", rebalance)
    .argument("<name>", "shard to drain")
    .option("--dry-run", "only list the moves")
    .addOption(pause());
  subcommand("remove", "remove a drained shard", remove).argument("<name>", "shard to remove");
  subcommand(
    "replace",
    "record restored clusters or new addresses, and rebuild a broken directory",
    replace,
  )
    .argument("[shards...]", "NAME=HOST:PORT,… for each shard that has changed, or NAME=gone")
    .option("--keep <names>", "dropped databases that a restored shard is to serve again: NAME,…");
  subcommand("resolve", "use or discard a leftover copy that status reports", resolve)
    .argument("<id>", "id of the copy")
    .argument("<choice>", "use or discard");
}

async function resolve({ admin, output }: Context, id: string, choice: string): Promise<void> {
  await admin.resolve(id, choice as "use" | "discard");
  output.out(`the copy ${choice === "use" ? "is in use" : "was discarded"}\n`);
}

async function add(
  { admin, options, output }: Context,
  name: string,
  endpoints: string,
): Promise<void> {
  await admin.add(name, endpoints, { weight: options.weight });
  output.out(`added shard ${name}\n`);
}

async function remove({ admin, output }: Context, name: string): Promise<void> {
  await admin.remove(name);
  output.out(`removed shard ${name}\n`);
}

async function replace(context: Context, ...pairs: string[]): Promise<void> {
  const entries = pairs.map((pair) => pair.split("="));
  if (entries.some(({ length }) => length !== 2))
    throw new CliError(EXIT.usage, "specify each shard as NAME=HOST:PORT,…");
  await context.admin.replace(
    Object.fromEntries(entries.map(([name, to]) => [name, to === "gone" ? null : to])),
    { keep: context.options.keep?.split(",") },
  );
  await status(context);
}

async function status({ admin, options, output }: Context): Promise<void> {
  const found = await admin.status();
  if (options.json === true) output.out(`${JSON.stringify(found)}\n`);
  else {
    const rows = found.shards.map(({ name, weight, databases, endpoints }) => [
      name,
      `${weight}`,
      `${databases?.length ?? "?"}`,
      endpoints.join(),
    ]);
    output.out(formatTable(["shard", right("weight"), right("databases"), "endpoints"], rows));
    if (found.pinned.length > 0) output.out(`pinned: ${found.pinned.join(", ")}\n`);
    for (const { database, from, to } of found.moves)
      output.out(
        `${database} is moving from ${from} to ${to}; if that was interrupted, run balsa shards move ${database} --abort\n`,
      );
  }
  if (found.problems.length > 0)
    throw new CliError(EXIT.failed, linesOf(found.problems.join("\n")));
}

async function move(context: Context, database: string): Promise<void> {
  const { admin, options, output } = context;
  if (options.abort === true)
    return output.out(`${database} is on shard ${await admin.abort(database)}\n`);
  const { to = null, unpin = false } = options;
  if (to === null && !unpin)
    throw new CliError(EXIT.usage, "specify --to SHARD, --unpin or --abort");
  await withProgress(context, (given) => admin.move(database, to, given));
  output.out(`${database} is ${to === null ? "unpinned" : `pinned to shard ${to}`}\n`);
}

async function rebalance(context: Context, drained?: string): Promise<void> {
  const { admin, output } = context;
  const { dryRun = false } = context.options;
  const { moved, skipped } = await withProgress(context, (given) =>
    drained === undefined
      ? admin.rebalance({ ...given, dryRun })
      : admin.drain(drained, { ...given, dryRun }),
  );
  if (dryRun)
    for (const { database, from, to } of moved) output.out(`${database}: ${from} -> ${to}\n`);
  output.out(`databases: ${moved.length} ${dryRun ? "would move" : "moved"}\n`);
  if (skipped.length > 0)
    throw new CliError(
      EXIT.failed,
      linesOf(
        skipped
          .map(({ database, error }) => `${database} was not moved: ${joinLines(error.message)}`)
          .join("\n"),
      ),
    );
}

function withProgress<T>(
  { options, output }: Context,
  run: (options: MoveOptions) => Promise<T>,
): Promise<T> {
  let label = "";
  const onCopyProgress: MoveOptions["onCopyProgress"] = ({ bytes, totalBytes }) =>
    output.progress({ step: label, done: bytes, total: totalBytes });
  const onProgress: MoveOptions["onProgress"] = ({ database, from, to, step, done, total }) => {
    label = `moving ${database} (${done + 1} of ${total}): ${step}`;
    if (step === "clean-up") output.out(`${database}: ${from} -> ${to}\n`);
    output.progress({ step: `moving ${database}`, done, total, unit: "databases" });
  };
  return withInterrupt("run the command again to resume", (signal) =>
    run({ maxPauseMs: options.maxPauseMs, onProgress, onCopyProgress, signal }),
  );
}
