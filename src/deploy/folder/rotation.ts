/**
 * The state of `balsa rotate` in a folder. `rotation/` holds the old and the new CA, and the old
 * archive keys. Comparing them with the folder's files shows which steps are done, so an
 * interrupted step can simply be repeated.
 */

import { appendFileSync, existsSync, mkdirSync, readFileSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import { OperatorError } from "../../model/operator.ts";
import { PRIVATE_DIRECTORY, PRIVATE_FILE, renameDurably } from "../../std/files.ts";
import { certificateOf } from "../../tls/certificate-files.ts";
import type { OwnTlsOptions } from "../../tls/credentials.ts";
import { hashToken } from "../../tls/token.ts";
import { ADMIN_CERTIFICATE, issueAdmin, writePrivateFile } from "./cluster-folder.ts";
import { keyIdsIn } from "./configuration.ts";
import { SAVED_FILES } from "./saved-cluster.ts";

const STEPS = ["begin", "switch", "distrust", "finish"] as const;
export type RotationStep = (typeof STEPS)[number];

export class Rotation {
  readonly #folder: string;
  /** Has the folders `old` and `new`, each with a `certs` folder. */
  readonly #dir: string;

  constructor(folder: string) {
    this.#folder = folder;
    this.#dir = join(folder, "rotation");
  }

  #certs(side: "current" | "old" | "new"): string {
    const folder = side === "current" ? this.#folder : join(this.#dir, side);
    return join(folder, SAVED_FILES.certificates);
  }

  #read(side: "current" | "old" | "new", name: string): string {
    return readFileSync(join(this.#certs(side), name), "utf8");
  }

  /** Whether the first step has started. It may have been interrupted. */
  get isStarted(): boolean {
    return existsSync(this.#dir);
  }

  /** Whether the folder has made this step. */
  has(step: RotationStep): boolean {
    if (!this.isStarted || step === "finish") return false;
    if (step === "begin") {
      const keysOf = (folder: string) => keyIdsIn(join(folder, SAVED_FILES.archiveKey));
      const leaked = keysOf(join(this.#dir, "old"));
      return !keysOf(this.#folder).some((id) => leaked.includes(id));
    }
    const name = step === "switch" ? "ca.key" : "ca.pem";
    return this.#read("current", name) === this.#read("new", name);
  }

  /** @throws BalsaError unless this is the next step, or the last one again */
  requireNext(step: RotationStep): void {
    const next = STEPS.findIndex((one) => !this.has(one));
    if (step === STEPS[next] || step === STEPS[next - 1]) return;
    const state = this.isStarted ? "a rotation is in progress" : "no rotation is in progress";
    throw new OperatorError(
      "REFUSED",
      `${state}, and the next step is balsa rotate ${STEPS[next]}`,
    );
  }

  /** Creates the new CA, and trusts it beside the old one. */
  async begin(): Promise<void> {
    if (!this.isStarted) {
      const part = `${this.#dir}.part`;
      rmSync(part, { recursive: true, force: true });
      const [old, fresh] = ["old", "new"].map((side) => join(part, side, SAVED_FILES.certificates));
      for (const dir of [old, fresh])
        mkdirSync(`${dir}`, { recursive: true, mode: PRIVATE_DIRECTORY });
      for (const name of ["ca.pem", "ca.key"])
        await writePrivateFile(join(`${old}`, name), this.#read("current", name));
      const keys = readFileSync(join(this.#folder, SAVED_FILES.archiveKey));
      await writePrivateFile(join(part, "old", SAVED_FILES.archiveKey), keys);
      await issueAdmin(join(part, "new"));
      await renameDurably(part, this.#dir);
    }
    await this.#write("ca.pem", this.#read("old", "ca.pem") + this.#read("new", "ca.pem"));
  }

  /** Issues certificates with the new CA from now on. */
  switch(): Promise<void> {
    return this.#write("ca.key", this.#read("new", "ca.key"));
  }

  distrust(): Promise<void> {
    return this.#write("ca.pem", this.#read("new", "ca.pem"));
  }

  finish(): void {
    // A half-deleted directory would block this step and every later rotation.
    renameSync(this.#dir, `${this.#dir}.part`);
    rmSync(`${this.#dir}.part`, { recursive: true });
  }

  #write(name: string, text: string): Promise<void> {
    return writePrivateFile(join(this.#certs("current"), name), text);
  }

  /** Returns the files of an administrator who trusts these CAs, and is certified by that one. */
  async administrator(trusted: "both" | "new", issuer: "old" | "new"): Promise<OwnTlsOptions> {
    await issueAdmin(join(this.#dir, issuer));
    const ca =
      (trusted === "both" ? this.#read("old", "ca.pem") : "") + this.#read("new", "ca.pem");
    return { ...certificateOf(this.#certs(issuer), ADMIN_CERTIFICATE), ca };
  }

  /** The hashes of the tokens that outlive the rotation. */
  get newTokens(): ReadonlySet<string> {
    const path = join(this.#dir, "tokens");
    return new Set(existsSync(path) ? readFileSync(path, "utf8").split("\n") : []);
  }

  /** Lets a token outlive the rotation, unless its URL or its holder would trust the old CA. */
  noteToken(token: string): void {
    if (!this.has("distrust")) return;
    appendFileSync(join(this.#dir, "tokens"), `${hashToken(token)}\n`, { mode: PRIVATE_FILE });
  }
}
