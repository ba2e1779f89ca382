/** One run of `balsa install`: what its steps know, and how they report and make changes. */

import type { AcceptedRisks } from "../../archive/restore.ts";
import type { Lines } from "../../std/terminal-text.ts";
import type { MachineFile } from "../folder/machine-file.ts";
import type { SetupCaller } from "../setup-events.ts";
import { type Account, findInstallation, type Installation, runCommand } from "./installation.ts";

export interface InstallOptions extends AcceptedRisks {
  readonly dryRun?: boolean;
  /** Whether to drop the settings that the machine has and the folder lacks. */
  readonly discard?: boolean;
  /** A folder for all files, instead of a system user and systemd. */
  readonly dir?: string;
  /** Whether root may run the file's code, with `dir`. */
  readonly allowRoot?: boolean;
  /** How to call `balsa` in a suggested command. */
  readonly program: string;
}

export class InstallRun {
  readonly file: MachineFile;
  readonly options: InstallOptions;
  readonly caller: SetupCaller;
  /** The machine's directories, and what was installed before this run. */
  readonly place: Installation;
  /** The node's user, or null if that is the current user. */
  account: Account | null = null;

  constructor(file: MachineFile, options: InstallOptions, caller: SetupCaller) {
    this.file = file;
    this.options = options;
    this.caller = caller;
    this.place = findInstallation(options.dir);
  }

  get endpoints(): string[] {
    return this.file.record.machines.map(({ address }) => address);
  }

  /** Reports complete lines. */
  report(text: Lines): void {
    this.caller.onEvent({ kind: "step", text });
  }

  warn(text: string): void {
    this.caller.onEvent({ kind: "warning", text });
  }

  /** Reports a change, and makes it unless this is a dry run. @param text an imperative */
  async change(text: string, apply: () => unknown, details: readonly string[] = []): Promise<void> {
    const { dryRun = false } = this.options;
    this.report([`${dryRun ? "would " : ""}${text}\n`, details.map((line) => `    ${line}\n`)]);
    if (!dryRun) await apply();
  }

  /** Runs a system command as a change. */
  command(...words: string[]): Promise<void> {
    return this.change(`run ${words.join(" ")}`, () => runCommand(words));
  }
}
