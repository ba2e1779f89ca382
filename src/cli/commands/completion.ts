/**
 * `balsa completion`: shell completion for bash, zsh and fish. The scripts contain no command list.
 * On each Tab they call `balsa __complete`, which inspects the commander program.
 */

import { Argument, type Command } from "commander";
import { linesOf } from "../../std/terminal-text.ts";
import type { Output } from "../result.ts";

/**
 * Each script passes the words up to the cursor, and falls back to file names if there are no
 * candidates.
 */
const SCRIPTS = {
  bash: `_balsa() {
  local IFS=$'\\n'
  COMPREPLY=($("\${COMP_WORDS[0]}" __complete "\${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null | cut -f 1))
}
complete -o default -F _balsa balsa
`,
  zsh: `#compdef balsa
_balsa() {
  local -a found
  found=(\${(f)"$(\${words[1]} __complete "\${(@)words[2,CURRENT]}" 2>/dev/null)"})
  found=("\${(@)found/$'\\t'/:}")
  if (( $#found )); then _describe balsa found; else compset -P '*='; _files; fi
}
if [[ $funcstack[1] == _balsa ]]; then _balsa; else compdef _balsa balsa; fi
`,
  fish: `function __balsa_complete
  set -l words (commandline -opc)
  set -l word (commandline -ct)
  $words[1] __complete $words[2..] "$word" 2>/dev/null | string match -r '.+'
  or __fish_complete_path "$word"
end
complete -c balsa -f -a '(__balsa_complete)'
`,
} as const;

const HELP_END = `
Add one of these lines to your shell's startup file:
  source <(balsa completion bash)    # ~/.bashrc
  source <(balsa completion zsh)     # ~/.zshrc, after compinit
  balsa completion fish | source     # ~/.config/fish/config.fish`;

export function define(command: Command, output: Output): void {
  command
    .addArgument(new Argument("<shell>", "your shell").choices(Object.keys(SCRIPTS)))
    .addHelpText("after", HELP_END)
    .action((shell: keyof typeof SCRIPTS) => output.out(linesOf(SCRIPTS[shell])));
}

type Candidate = readonly [word: string, description?: string];

/**
 * Returns one candidate per line, optionally followed by a tab and a description.
 *
 * @param words the words after `balsa`, the last of which is being typed
 */
export function completions(program: Command, words: readonly string[]): string[] {
  // bash splits --name=value into three words.
  const typed = words.at(-1) === "=" ? "" : (words.at(-1) ?? "");
  const before = words.slice(0, -1).filter((word) => word !== "=");
  const [, flag, value = typed] = /^(--[^=]+)=(.*)/.exec(typed) ?? [];
  const prefix = flag === undefined ? "" : `${flag}=`;
  return candidates(program, flag === undefined ? before : [...before, flag], value)
    .filter(([word]) => word.startsWith(value))
    .map(([word, description]) => `${prefix}${word}${description ? `\t${description}` : ""}\n`);
}

function candidates(program: Command, before: readonly string[], typed: string): Candidate[] {
  let command = program;
  let position = 0;
  for (let at = before[0] === "help" ? 1 : 0; at < before.length; at += 1) {
    const word = before[at] ?? "";
    const option = command.options.find(({ long }) => long === word);
    if (option?.required === true && ++at === before.length) {
      return (option.argChoices ?? []).map((choice) => [choice]);
    }
    const subcommand = command.commands.find((each) => each.name() === word);
    if (subcommand !== undefined) command = subcommand;
    else if (!/^-./.test(word)) position += 1;
  }
  const help = command.createHelp();
  if (typed.startsWith("-")) {
    return help.visibleOptions(command).map(({ long = "", description }) => [long, description]);
  }
  const choices = command.registeredArguments[position]?.argChoices ?? [];
  const subcommands = position === 0 ? help.visibleCommands(command) : [];
  return [
    ...choices.map((choice): Candidate => [choice]),
    ...subcommands.map((each): Candidate => [each.name(), each.description()]),
  ];
}
