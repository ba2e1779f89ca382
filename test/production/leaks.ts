/** Searches disks for the CA's key, and journals and command lines for all secrets. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { S3_SECOND_SECRET, S3_SECRET } from "../support/programs/s3-server.ts";
import { HOSTS, type Machines, PROJECT } from "./machines.ts";

const SAMPLE_MS = 200;

export class Leaks {
  readonly #machines: Machines;
  readonly #folder: string;
  readonly #secrets = new Set([S3_SECRET, S3_SECOND_SECRET]);
  /** Command lines and lines of the journals. */
  readonly #lines = new Set<string>();
  readonly #filesWithCaKey: string[] = [];

  /** Starts to sample the command lines of all machines. */
  constructor(machines: Machines) {
    this.#machines = machines;
    this.#folder = join(machines.disk("laptop"), PROJECT, "production");
    for (const name of HOSTS) setInterval(() => this.#sample(name), SAMPLE_MS).unref();
  }

  addSecret(secret: string): void {
    assert(secret.length > 10, "this is too short for a secret");
    this.#secrets.add(secret);
  }

  /** Must be called before a machine is erased. */
  async inspect(name: string): Promise<void> {
    const journal = await this.#machines.run(
      name,
      "journalctl --all --output cat; journalctl --field _CMDLINE",
    );
    for (const line of journal.split("\n")) this.#lines.add(line);
    const files = readdirSync(this.#folder, { recursive: true, encoding: "utf8" });
    for (const file of files.filter((one) => one.endsWith(".key")))
      this.addSecret(this.#read(file).secret);
    const { secret, base64 } = this.#read("certs/ca.key");
    const search = (dir: string) =>
      spawnSync("grep", ["-rlFf-", dir], { input: `${secret}\n${base64}`, encoding: "utf8" })
        .stdout;
    assert.match(search(this.#folder), /ca\.key/);
    this.#filesWithCaKey.push(...search(this.#machines.disk(name)).split("\n").filter(Boolean));
  }

  /** Returns the files and lines that have leaked something. */
  find(): string[] {
    const lines = [...this.#lines];
    for (const expected of [/balsa install -/, /Started balsa.service/])
      assert(
        lines.some((line) => expected.test(line)),
        `${expected} has not been recorded`,
      );
    const secrets = [...this.#secrets];
    const leaked = lines.filter((line) => secrets.some((secret) => line.includes(secret)));
    return [...this.#filesWithCaKey, ...leaked];
  }

  /** Returns a key's first line of data, and the whole file as a machine's file would encode it. */
  #read(file: string): { secret: string; base64: string } {
    const content = readFileSync(join(this.#folder, file));
    return { secret: `${/^[^-\n].*/m.exec(`${content}`)}`, base64: content.toString("base64") };
  }

  #sample(name: string): void {
    const proc = `/proc/${this.#machines.initOf(name)}/root/proc`;
    try {
      for (const pid of readdirSync(proc).filter(Number))
        this.#lines.add(readFileSync(join(proc, pid, "cmdline"), "utf8").replaceAll("\0", " "));
    } catch {
      // The machine is off, or a process has just exited.
    }
  }
}
