/** The guide's app, which runs on the laptop with nothing but its URL and keeps writing. */

import type { ChildProcess } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { until } from "../cli/command.ts";
import { type Machines, PROJECT } from "./machines.ts";

const WAIT_MS_MAX = 120_000;
const WRITES_AWAITED = 10;

/** Writes ten times a second until its input ends, and prints the id of each acknowledged write. */
const WRITE = `const { setInterval } = await import("node:timers/promises");
process.stdin.resume();
for await (const _ of setInterval(100)) {
  if (process.stdin.readableEnded) break;
  const id = Date.now();
  await db.prepare("INSERT INTO visits VALUES (?)").run(id).then(() => console.log(id), console.error);
}
await db.archived(db.seenIndex);`;

const QUERY = `const statement = db.prepare(process.argv[2]);
console.log(JSON.stringify(await statement.all()));`;

/** The URL is read from the input, which keeps it out of the test's own command lines. */
const NODE = "read -r DATABASE_URL; export DATABASE_URL; exec node";

export class App {
  readonly acknowledged: number[] = [];
  errors = "";
  readonly #machines: Machines;
  #url: string;
  #child: ChildProcess | null = null;

  /** @param connect the guide's code, which declares `db` */
  constructor(machines: Machines, connect: string, url: string) {
    this.#machines = machines;
    this.#url = url;
    for (const [name, code] of Object.entries({ "write.js": WRITE, "query.js": QUERY })) {
      const path = join(machines.disk("laptop"), PROJECT, name);
      writeFileSync(path, `${connect}${code}\nawait db.close();\n`);
    }
  }

  async start(): Promise<void> {
    const child = this.#machines.start("laptop", `${NODE} write.js`, "pipe");
    this.#child = child;
    child.stdin?.write(`${this.#url}\n`);
    child.stderr?.on("data", (chunk) => (this.errors += chunk));
    if (child.stdout !== null)
      createInterface(child.stdout).on("line", (id) => this.acknowledged.push(Number(id)));
    await this.keepsWriting();
  }

  async deploy(url: string): Promise<void> {
    await this.keepsWriting();
    await this.stop();
    this.#url = url;
    await this.start();
  }

  keepsWriting(): Promise<void> {
    const count = this.acknowledged.length + WRITES_AWAITED;
    const failure = () => `the app does not write: ${this.errors}`;
    return until(() => this.acknowledged.length >= count, failure, WAIT_MS_MAX);
  }

  /** Returns when the archive has all of the app's writes. */
  async stop(): Promise<void> {
    if (this.#child === null) return;
    this.#child.stdin?.end();
    await once(this.#child, "close", { signal: AbortSignal.timeout(WAIT_MS_MAX) });
    this.#child = null;
  }

  /** @param sql a statement that returns rows */
  async query(sql: string): Promise<{ id: number }[]> {
    return JSON.parse(
      await this.#machines.run("laptop", `${NODE} query.js "${sql}"`, `${this.#url}\n`),
    );
  }

  async missingWrites(): Promise<number[]> {
    const expected = [...this.acknowledged];
    const stored = new Set((await this.query("SELECT id FROM visits")).map(({ id }) => id));
    return expected.filter((id) => !stored.has(id));
  }
}
