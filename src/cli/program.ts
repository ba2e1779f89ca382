/**
 * The command line `balsa`: its list of commands, and how each ends. A command's options and code are in its file in
 * `commands/`, which is loaded only when the command is called.
 */

import { createRequire } from "node:module";
import { Command, CommanderError } from "commander";
import { bindingFailure } from "../engine/native-binding.ts";
import { hideSecrets } from "../std/secrets.ts";
import type { ConnectionOptions } from "./connection-options.ts";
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
    cert: ["make or renew TLS certificates", () => import("./commands/cert.ts")],
  },
  "Use the database:": {
    shell: ["run SQL interactively", () => import("./commands/shell.ts")],
    sql: ["run one SQL statement or a script", () => import("./commands/sql.ts")],
    load: ["run an SQL file of any size, such as a dump", () => import("./commands/load.ts")],
    migrate: ["apply SQL migration files", () => import("./commands/migrate.ts")],
    export: ["copy the database into a plain SQLite file", () => import("./commands/export.ts")],
    import: [
      "prepare a new cluster with the content of a SQLite file",
      () => import("./commands/import.ts"),
    ],
    blob: ["write, read, list and remove large values", () => import("./commands/blob.ts")],
  },
  "Back up and restore:": {
    archive: ["show and check a continuous backup", () => import("./commands/archive.ts")],
    restore: ["restore any moment from an archive", () => import("./commands/restore.ts")],
  },
  "Operate a cluster:": {
    status: ["show role, log position and size of each node", () => import("./commands/status.ts")],
    activity: [
      "list running statements and open transactions",
      () => import("./commands/activity.ts"),
    ],
    cancel: ["end a statement or a transaction", () => import("./commands/cancel.ts")],
    member: ["list, add, promote or remove nodes", () => import("./commands/member.ts")],
    user: ["add, list and remove users and their tokens", () => import("./commands/user.ts")],
    transfer: ["make another node the leader", () => import("./commands/transfer.ts")],
    setting: ["change an SQLite setting on all nodes", () => import("./commands/setting.ts")],
    upgrade: ["complete a rolling upgrade", () => import("./commands/upgrade.ts")],
    verify: ["compare the content of all nodes", () => import("./commands/verify.ts")],
    vacuum: ["return unused space to the disk", () => import("./commands/vacuum.ts")],
  },
  "Repair a stopped node:": {
    log: ["show and check the log of a stopped node", () => import("./commands/log.ts")],
    recover: [
      "make a new cluster from one node when most nodes are lost",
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

/** Commands that other databases have, and what to use instead. */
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
Options can also be set by the variable named in their help (env: BALSA_…); the option wins.
Exit status: 0 success, 1 failure, 2 wrong usage, 3 no node answers or none leads.`;

/** Time without output after which a command on a terminal checks whether a node leads. */
const SILENCE_MS = 1_500;

/**
 * `argv`: without the interpreter and the script. `isTerminal`: a person reads the error output. Never throws.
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
  // Not from the parsed options: a usage error has none.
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
  const program = newProgram(streams, isJson).hook("preAction", (_program, command) => {
    running = command;
    if (!isTerminal || command.opts()["endpoints"] === undefined) return;
    timer = setTimeout(() => void explainSilence(command.opts()), SILENCE_MS);
  });
  const finish: Finish = (code) => {
    status = code;
  };
  try {
    const isCompletion = argv[0] === "__complete";
    const words = isCompletion ? argv.slice(1) : argv;
    // `balsa NAME …` or `balsa help NAME`
    const called = words[words[0] === "help" ? 1 : 0] ?? "";
    for (const [heading, commands] of Object.entries(COMMANDS)) {
      for (const [name, [summary, load]] of Object.entries(commands)) {
        const command = program.command(name).helpGroup(heading).description(summary);
        if (name === called) (await load()).define(command, output, finish);
      }
    }
    const instead = OTHER_NAMES.get(called);
    if (isCompletion) {
      output.out((await import("./commands/completion.ts")).completions(program, words));
    } else if (instead !== undefined) {
      throw new CliError(EXIT.usage, `there is no command ${called}: ${instead}`);
    } else await program.parseAsync(argv, { from: "user" });
    return status;
  } catch (thrown) {
    const error = bindingFailure(thrown) ?? thrown;
    if (!(error instanceof CommanderError)) {
      const longer = running?.opts()["deadlineMs"] === undefined ? "" : deadlineHint(error);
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

/** `isJson`: commander prints no errors. */
function newProgram({ out, err }: Streams, isJson: boolean): Command {
  return (
    new Command("balsa")
      .description("Replicated SQLite for Node services")
      .version(packageVersion(), "-v, --version", "print the version")
      // Else `balsa load -v FILE` would print the version, and succeed.
      .enablePositionalOptions()
      .helpOption("-h, --help", "show this help")
      .commandsGroup("Help:")
      .helpCommand("help [command]", "show the help of a command")
      .exitOverride()
      .configureHelp({ subcommandTerm: (command) => command.name() })
      .configureOutput({
        writeOut: out,
        writeErr: isJson ? () => {} : (text) => err(hideSecrets(text)),
      })
      .showHelpAfterError(
        "Run balsa --help for the commands, balsa COMMAND --help for its options.",
      )
      .addHelpText("after", HELP_END)
  );
}

function usageError({ code, message }: CommanderError): CliError {
  const text = code === "commander.help" ? "a command is missing: see --help" : message;
  return new CliError(EXIT.usage, text.replace(/^error: /, ""));
}

async function hasLeader(options: ConnectionOptions): Promise<boolean> {
  const { withAdmin } = await import("./connection-options.ts");
  return withAdmin(options, (admin) => admin.status()).then(
    ({ leader }) => leader !== null,
    () => false,
  );
}

function packageVersion(): string {
  const manifest: unknown = createRequire(import.meta.url)("../../package.json");
  return (manifest as { readonly version: string }).version;
}
