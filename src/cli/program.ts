/**
 * The command line `balsa`: its list of commands, and how each ends. A command's options and code are in its file in
 * `commands/`, which is loaded only when the command is called.
 */

import { createRequire } from "node:module";
import { Command, CommanderError } from "commander";
import { bindingFailure } from "../machine/native-binding.ts";
import { hideSecrets } from "../std/secrets.ts";
import {
  EXIT,
  type ExitCode,
  errorText,
  exitCodeOf,
  type Finish,
  isUnreachable,
  type Output,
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
};

const HELP_END = `
Options can also be set by the variable named in their help (env: BALSA_…); the option wins.
Exit status: 0 success, 1 failure, 2 wrong usage, 3 no node answers or none leads.`;

/** Time without output after which a terminal shows that a command waits for the cluster. */
const SILENCE_MS = 1_500;

/**
 * `argv`: without the interpreter and the script. `isTerminal`: a person reads the error output. Never throws.
 */
export async function runProgram(
  argv: readonly string[],
  output: Output,
  isTerminal = false,
): Promise<ExitCode> {
  let status: ExitCode = EXIT.ok;
  let notice: NodeJS.Timeout | undefined;
  let running: Command | undefined;
  const program = new Command("balsa")
    .description("Replicated SQLite for Node services")
    .version(packageVersion(), "--version", "print the version")
    .helpOption("--help", "show this help")
    .commandsGroup("Help:")
    .helpCommand("help [command]", "show the help of a command")
    .exitOverride()
    .configureHelp({ subcommandTerm: (command) => command.name() })
    .configureOutput({ writeOut: output.out, writeErr: (text) => output.err(hideSecrets(text)) })
    .showHelpAfterError("Run balsa --help for the commands, balsa COMMAND --help for its options.")
    .addHelpText("after", HELP_END)
    .hook("preAction", (_program, command) => {
      running = command;
      const { endpoints, deadlineMs } = command.opts();
      if (!isTerminal || endpoints === undefined) return;
      const text = `waiting for ${endpoints.join(", ")}; --deadline-ms is ${deadlineMs}\n`;
      notice = setTimeout(() => output.err(text), SILENCE_MS);
    });
  const finish: Finish = (code) => {
    status = code;
  };
  const shown: Output = {
    out(text) {
      clearTimeout(notice);
      output.out(text);
    },
    err(text) {
      clearTimeout(notice);
      output.err(text);
    },
  };
  try {
    for (const [heading, commands] of Object.entries(COMMANDS)) {
      for (const [name, [summary, load]] of Object.entries(commands)) {
        const command = program.command(name).helpGroup(heading).description(summary);
        // `balsa NAME …` or `balsa help NAME`
        if (argv.slice(0, 2).includes(name)) (await load()).define(command, shown, finish);
      }
    }
    await program.parseAsync(argv, { from: "user" });
    return status;
  } catch (thrown) {
    const error = bindingFailure(thrown) ?? thrown;
    if (error instanceof CommanderError) return error.exitCode === 0 ? EXIT.ok : EXIT.usage;
    output.err(`balsa: ${errorText(error)}${isUnreachable(error) ? startHint(running) : ""}\n`);
    return exitCodeOf(error);
  } finally {
    clearTimeout(notice);
  }
}

function packageVersion(): string {
  const manifest: unknown = createRequire(import.meta.url)("../../package.json");
  return (manifest as { readonly version: string }).version;
}
