/** A laptop that reaches only the Kubernetes API, and an app that it runs in another namespace. */

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import type { ClusterStatus } from "../../src/client/index.ts";
import { shellWord } from "../../src/std/shell-command.ts";
import { until } from "../cli/command.ts";
import { IMAGE } from "./docker.ts";
import type { Sandbox } from "./sandbox.ts";

export const ON_LAPTOP = ["nsenter", "--net=/run/netns/laptop"];
/** The S3 server, as the pods see it. */
export const S3_ENDPOINT = "http://192.168.77.1:9000";

const WAIT_MS_MAX = 180_000;
const WRITES_AWAITED = 10;

/** Writes ten times a second, and prints what has been acknowledged, archived or refused. */
const APP = `import { setInterval } from "node:timers/promises";
import { connect } from "balsa";
const db = connect(process.env.DATABASE_URL);
let archiving = null;
for await (const _ of setInterval(100)) {
  const id = Date.now();
  try {
    const { index } = await db.prepare("INSERT INTO visits VALUES (?)").run(id);
    console.log("acknowledged", id);
    archiving ??= db.archived(index, { deadlineMs: 90_000 })
      .then(() => console.log("archived", id), () => {})
      .finally(() => { archiving = null; });
  } catch (error) {
    console.log("failed", id, error.message);
  }
}`;

const APP_POD = {
  apiVersion: "v1",
  kind: "Pod",
  metadata: { name: "app" },
  spec: {
    terminationGracePeriodSeconds: 1,
    securityContext: { runAsNonRoot: true, seccompProfile: { type: "RuntimeDefault" } },
    containers: [
      {
        ...{ name: "app", image: IMAGE, command: ["node", "--input-type=module", "--eval", APP] },
        envFrom: [{ secretRef: { name: "app" } }],
        securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: ["ALL"] } },
      },
    ],
  },
};

export interface AppLog {
  readonly acknowledged: number[];
  /** The last write that is known to be in the archive. */
  readonly archived: number;
  readonly failures: string[];
}

export class Laptop {
  readonly sandbox: Sandbox;
  readonly #project: string;

  constructor(sandbox: Sandbox, project: string) {
    this.sandbox = sandbox;
    this.#project = project;
  }

  run(script: string, input = ""): Promise<string> {
    return this.sandbox.run(this.#project, script, input, ON_LAPTOP);
  }

  /** Prints and runs commands. With an answer, they run in a terminal, where it is typed. */
  type(printed: string, answer?: string): Promise<string> {
    console.log(printed.trim().replace(/^/gm, "  $ "));
    const commands = printed.replace(/s3:[^"]*/, `$&&endpoint=${S3_ENDPOINT}`);
    if (answer === undefined) return this.run(`exec 2>&1; ${commands}`);
    return this.run(
      `SHELL=/bin/bash script -qec ${shellWord(`set -e; ${commands}`)} /dev/null`,
      `${answer}\n`,
    );
  }

  write(name: string, text: string): void {
    writeFileSync(join(this.#project, name), text);
  }

  kubectl(words: string): Promise<string> {
    return this.run(`kubectl --namespace shop ${words}`);
  }

  async until(script: string, expected: RegExp): Promise<void> {
    let printed = "";
    const matches = async () => {
      printed = await this.run(script).catch(String);
      return expected.test(printed);
    };
    await until(matches, () => printed, WAIT_MS_MAX);
  }

  async healthy(canLose = 1): Promise<ClusterStatus> {
    let status!: ClusterStatus;
    const isHealthy = async () => {
      status = JSON.parse(await this.run("npx balsa status --json --context production || true"));
      return status.problems.length === 0 && status.canLose === canLose;
    };
    await until(isHealthy, () => JSON.stringify(status.problems), WAIT_MS_MAX);
    return status;
  }

  async query(sql: string): Promise<{ id: number }[]> {
    const lines = await this.run(`npx balsa sql "${sql}" --json --context production`);
    return lines.match(/^\{"id".*/gm)?.map((line) => JSON.parse(line)) ?? [];
  }

  async startApp(url: string): Promise<void> {
    await this.run("kubectl delete --ignore-not-found pod/app secret/app");
    await this.run("kubectl create secret generic app --from-file DATABASE_URL=<(cat)", url);
    await this.run("kubectl create --filename -", JSON.stringify(APP_POD));
    await this.until("kubectl logs app", /acknowledged/);
  }

  async appLog(): Promise<AppLog> {
    const log = await this.run("kubectl logs app");
    const idsOf = (word: string) =>
      [...log.matchAll(new RegExp(`^${word} (\\d+)$`, "gm"))].map(([, id]) => Number(id));
    return {
      acknowledged: idsOf("acknowledged"),
      archived: idsOf("archived").at(-1) ?? 0,
      failures: log.match(/^failed .*/gm) ?? [],
    };
  }

  /** Waits for new writes, and requires that the cluster has all acknowledged ones. */
  async checkWrites(): Promise<AppLog> {
    let log = await this.appLog();
    const count = log.acknowledged.length + WRITES_AWAITED;
    const hasWritten = async () => {
      log = await this.appLog();
      return log.acknowledged.length >= count;
    };
    await until(hasWritten, () => `${log.failures.at(-1)}`, WAIT_MS_MAX);
    assert.deepEqual(await this.missing(log.acknowledged), []);
    return log;
  }

  async missing(ids: readonly number[]): Promise<number[]> {
    const stored = new Set((await this.query("SELECT id FROM visits")).map(({ id }) => id));
    return ids.filter((id) => !stored.has(id));
  }

  async explain(): Promise<void> {
    const logs = "logs --all-containers --prefix --tail 15 --selector app.kubernetes.io/name";
    for (const words of ["get pods,pvc", "events | tail -n 15", logs])
      console.log(await this.kubectl(words).catch(String));
  }
}
