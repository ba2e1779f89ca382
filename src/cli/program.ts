/**
 * The `balsa` command line: the list of commands, error handling and exit statuses. Each command
 * has its own file in `commands/`, which is loaded only when that command runs.
 */

import { Command, CommanderError } from "commander";
import { machinesText, renewalOf } from "../deploy/folder/saved-cluster.ts";
import { bindingFailure, checkBindingVersion } from "../engine/shared/sqlite/native-binding.ts";
import { isServiceVariable, variableWarnings } from "../model/environment-names.ts";
import { packageVersion } from "../std/package-files.ts";
import { hideSecrets } from "../std/secrets.ts";
import { linesOf, terminalText } from "../std/terminal-text.ts";
import { setRenewal } from "../tls/explain.ts";
import type { ConnectionOptions } from "./connection-options.ts";
import { useSavedCluster } from "./context.ts";
import { openOutput } from "./output.ts";
import {
  CliError,
  deadlineHint,
  EXIT,
  type ExitCode,
  exitCodeOf,
  type Finish,
  isUnreachable,
  type Output,
  type Streams,
  startHint,
} from "./result.ts";

interface CommandFile {
  /** Adds the command's options and its action. */
  define(command: Command, output: Output, finish: Finish): void;
}

interface Commands {
  readonly [name: string]: readonly [summary: string, load: () => Promise<CommandFile>];
}

const COMMANDS: { readonly [heading: string]: Commands } = {
  "Start nodes:": {
    cluster: ["start a development cluster on this machine", () => import("./commands/cluster.ts")],
    serve: ["start one node", () => import("./commands/serve.ts")],
    found: ["found a new cluster, once", () => import("./commands/found.ts")],
    cert: ["create or renew TLS certificates", () => import("./commands/cert.ts")],
  },
  "Deploy to machines or Kubernetes:": {
    init: ["prepare a production cluster", () => import("./commands/init.ts")],
    install: ["set up this machine's node", () => import("./commands/install.ts")],
    machine: ["add, replace or remove a machine", () => import("./commands/machine.ts")],
    renew: ["change settings, and renew the certificates", () => import("./commands/renew.ts")],
    rotate: ["replace all secrets after a leak", () => import("./commands/rotate.ts")],
    rebuild: ["start a lost cluster from its archive", () => import("./commands/rebuild.ts")],
    pod: ["the steps that the Helm chart runs", () => import("./commands/pod.ts")],
  },
  "Use the database:": {
    shell: ["run SQL interactively, or from a file", () => import("./commands/shell.ts")],
    sql: ["run one SQL statement or a script", () => import("./commands/sql.ts")],
    migrate: ["apply SQL migration files", () => import("./commands/migrate.ts")],
    database: ["manage named databases and their tokens", () => import("./commands/database.ts")],
    export: ["copy the database into a plain SQLite file", () => import("./commands/export.ts")],
    import: ["seed a new cluster from a SQLite file", () => import("./commands/import.ts")],
    blob: ["write, read, list and remove large values", () => import("./commands/blob.ts")],
    changes: ["follow tables, and print their changes", () => import("./commands/changes.ts")],
    jobs: ["list, retry and cancel background jobs", () => import("./commands/jobs.ts")],
  },
  "Back up and restore:": {
    archive: ["show, search and check a continuous backup", () => import("./commands/archive.ts")],
    restore: ["restore any point in time from an archive", () => import("./commands/restore.ts")],
  },
  "Operate a cluster:": {
    status: ["show each node's role, log position and size", () => import("./commands/status.ts")],
    activity: [
      "list running statements and open transactions",
      () => import("./commands/activity.ts"),
    ],
    statements: [
      "show what each statement has cost, and its plan",
      () => import("./commands/statements.ts"),
    ],
    cancel: ["cancel a statement or transaction", () => import("./commands/cancel.ts")],
    member: ["list, add, promote or remove nodes", () => import("./commands/member.ts")],
    user: ["add, list and remove users and their tokens", () => import("./commands/user.ts")],
    shards: ["spread databases over several clusters", () => import("./commands/shards.ts")],
    transfer: ["make another node the leader", () => import("./commands/transfer.ts")],
    setting: ["change an SQLite setting on all nodes", () => import("./commands/setting.ts")],
    upgrade: ["complete a rolling upgrade", () => import("./commands/upgrade.ts")],
    verify: ["compare the contents of all nodes", () => import("./commands/verify.ts")],
    vacuum: ["reclaim unused disk space", () => import("./commands/vacuum.ts")],
  },
  "Repair a stopped node:": {
    log: ["show and check the log of a stopped node", () => import("./commands/log.ts")],
    recover: [
      "form a new cluster from one node after losing a majority",
      () => import("./commands/recover.ts"),
    ],
  },
  "Help:": {
    completion: [
      "print a completion script for bash, zsh or fish",
      () => import("./commands/completion.ts"),
    ],
  },
};

/** Command names familiar from other databases, with a pointer to the Balsa equivalent. */
const OTHER_NAMES: ReadonlyMap<string, string> = new Map([
  [
    "backup",
    "balsa export FILE copies the database now, and balsa serve --archive URL backs it up continuously",
  ],
  ["dump", "echo .dump | balsa shell prints SQL, and balsa export FILE writes a SQLite file"],
  ["start", "balsa serve starts one node, and balsa cluster starts three"],
  ["version", "balsa --version prints the version"],
]);

const HELP_END = `
Options can also be set with the environment variable shown in their help (env: BALSA_…); flags take precedence.
Exit status: 0 success, 1 failure, 2 usage error, 3 no node reachable or no leader.`;

/**
 * How long a command may be silent on a terminal before it checks whether the cluster has a leader.
 */
const SILENCE_MS = 1_500;

/**
 * Runs the command line and returns its exit status. Never throws.
 *
 * @param argv the arguments after the interpreter and script
 * @param isTerminal whether stderr is a terminal
 */
export async function runProgram(
  argv: readonly string[],
  streams: Streams,
  isTerminal = false,
): Promise<ExitCode> {
  let status: ExitCode = EXIT.ok;
  let running: Command | undefined;
  let isSilent = true;
  let timer: NodeJS.Timeout | undefined;
  // Read from argv, because there are no parsed options after a usage error.
  const isJson = argv.find((word) => word === "--json" || word === "--") === "--json";
  const onShow = () => {
    isSilent = false;
  };
  const output = openOutput(streams, { isJson, isTerminal, onShow });
  const explainSilence = async (options: ConnectionOptions) => {
    if (!isSilent || (await hasLeader(options)) || !isSilent) return;
    const { endpoints, deadlineMs } = options;
    output.err(`waiting for ${endpoints.join(", ")}; --deadline-ms is ${deadlineMs}\n`);
  };
  const program = newProgram(streams, isJson).hook("preAction", async (_program, command) => {
    running = command;
    const flags = command.options.flatMap(({ long }) => long ?? []);
    for (const warning of variableWarnings(process.env, flags)) output.err(`warning: ${warning}\n`);
    if (await enterContext(command, output)) isSilent = true;
    if (!isTerminal || command.opts()["endpoints"] === undefined) return;
    timer = setTimeout(() => void explainSilence(command.opts()), SILENCE_MS);
  });
  const finish: Finish = (code) => {
    status = code;
  };
  for (const [name, value] of Object.entries(process.env))
    if (isServiceVariable(name, value)) delete process.env[name];
  try {
    const isCompletion = argv[0] === "__complete";
    const words = isCompletion ? argv.slice(1) : argv;
    // `balsa NAME …` or `balsa help NAME`
    const called = words[words[0] === "help" ? 1 : 0];
    for (const [heading, commands] of Object.entries(COMMANDS)) {
      for (const [name, [summary, load]] of Object.entries(commands)) {
        const command = program.command(name).helpGroup(heading).description(summary);
        if (name === called) (await load()).define(command, output, finish);
      }
    }
    if (called !== undefined) checkBindingVersion();
    const instead = called === undefined ? undefined : OTHER_NAMES.get(called);
    if (isCompletion) {
      output.out((await import("./commands/completion.ts")).completions(program, words));
    } else if (instead !== undefined) {
      throw new CliError(EXIT.usage, `there is no command ${called}: ${instead}`);
    } else {
      // SQL that begins with a comment would be taken for an option.
      const isSql = called === "sql" && /^--[^=]*\s/.test(argv[1] ?? "");
      await program.parseAsync(isSql ? argv.with(1, ` ${argv[1]}`) : argv, { from: "user" });
    }
    return status;
  } catch (thrown) {
    const error = bindingFailure(thrown) ?? thrown;
    if (!(error instanceof CommanderError)) {
      const longer = running?.opts()["deadlineMs"] === undefined ? undefined : deadlineHint(error);
      output.error(error, isUnreachable(error) ? startHint(running) : longer);
      return exitCodeOf(error);
    }
    if (error.exitCode === 0) return EXIT.ok;
    if (isJson) output.error(usageError(error));
    return EXIT.usage;
  } finally {
    clearTimeout(timer);
    output.progress(null);
  }
}

/** Lets the command use the folder of `balsa init`. @returns whether it has one */
async function enterContext(command: Command, output: Output): Promise<boolean> {
  const { record } = useSavedCluster(command) ?? {};
  setRenewal(record === undefined ? renewalOf(command.opts()) : "folder");
  if (record === undefined) return false;
  output.err(`cluster ${record.name} (${machinesText(record.machines)})\n`);
  const isOutside = record.namespace !== undefined && !record.certificate.startsWith("node-");
  // Only the commands that call the nodes have a deadline.
  if (isOutside && command.opts()["deadlineMs"] !== undefined)
    await (await import("../deploy/kubernetes/port-forward.ts")).forwardPorts(record);
  return true;
}

/** Creates the root command. With `isJson`, commander's own error output is suppressed. */
function newProgram({ out, err }: Streams, isJson: boolean): Command {
  return (
    new Command("balsa")
      .description("Replicated SQLite for Node services")
      .version(packageVersion("balsa"), "-v, --version", "print the version")
      // Otherwise `balsa export -v FILE` would print the version and succeed.
      .enablePositionalOptions()
      .helpOption("-h, --help", "show this help")
      .commandsGroup("Help:")
      .helpCommand("help [command]", "show help for a command")
      .exitOverride()
      .configureHelp({ subcommandTerm: (command) => command.name() })
      .configureOutput({
        writeOut: out,
        writeErr: isJson ? () => {} : (text) => err(terminalText(linesOf(hideSecrets(text)))),
      })
      .showHelpAfterError(
        "Run balsa --help to list the commands, or balsa COMMAND --help for a command's options.",
      )
      .addHelpText("after", HELP_END)
  );
}

function usageError({ code, message }: CommanderError): CliError {
  const text = code === "commander.help" ? "no command specified; see --help" : message;
  return new CliError(EXIT.usage, text.replace(/^error: /, ""));
}

async function hasLeader(options: ConnectionOptions): Promise<boolean> {
  const { withAdmin } = await import("./connection-options.ts");
  return withAdmin(options, (admin) => admin.status()).then(
    ({ leader }) => leader !== null,
    () => false,
  );
}
