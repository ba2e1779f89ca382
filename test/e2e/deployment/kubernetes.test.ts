/**
 * Type-checks the manifests in cluster/deploy/kubernetes, and runs their nodes in network
 * namespaces instead of pods.
 */

import { execFile } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { removeDirectory } from "../../../src/std/files.ts";
import { balsa, killAll, MAIN, type RunningCommand } from "../../cli/command.ts";
import { isSoak } from "../../support/cases.ts";
import { Machines } from "../../support/network-namespaces.ts";
import { installPackages } from "../../support/npm-packages.ts";

const ROOT = new URL("../../..", import.meta.url).pathname;
const FOLDER = join(ROOT, "cluster/deploy/kubernetes");
const TOOLS = ["yaml@2.9.0", "kubernetes-types@1.30.0"];

interface Manifest {
  readonly apiVersion: string;
  readonly kind: string;
  readonly spec: object;
}

interface Variable {
  readonly name: string;
  /** If omitted, the value is the pod's index. */
  readonly value?: string;
}

const PROBES = ["startupProbe", "livenessProbe", "readinessProbe"] as const;

interface Container
  extends Record<(typeof PROBES)[number], { readonly httpGet: { path: string } }> {
  readonly env: readonly Variable[];
}

interface StatefulSet extends Manifest {
  readonly spec: { readonly template: { readonly spec: { readonly containers: [Container] } } };
}

const directory = mkdtempSync(join(tmpdir(), "balsa-kubernetes-"));
let manifests: readonly Manifest[] = [];

beforeAll(async () => {
  await installPackages(directory, TOOLS);
  const yaml = await import(join(directory, "node_modules/yaml/dist/index.js"));
  const documents = yaml.parseAllDocuments(readFileSync(join(FOLDER, "balsa.yaml"), "utf8"));
  manifests = documents.map((document: { toJS(): Manifest }) => document.toJS());
});

afterAll(() => removeDirectory(directory));

/** Returns the errors that the TypeScript compiler reports for the manifests. */
async function typeErrors(name: string, objects: readonly Manifest[]): Promise<string> {
  const lines = objects.map((object, at) => {
    const [group = ""] = object.apiVersion.split(/[./]/);
    const path = `kubernetes-types/${group === "v1" ? "core" : group}/v1`;
    return `export const object${at}: import("${path}").${object.kind} = ${JSON.stringify(object)};\n`;
  });
  writeFileSync(join(directory, name), lines.join(""));
  const tsc = join(ROOT, "node_modules/.bin/tsc");
  const options = ["--strict", "--module", "nodenext", "--types", "", "--noEmit", name];
  const found = await promisify(execFile)(tsc, options, { cwd: directory }).catch(
    (error: { readonly stdout: string }) => error,
  );
  return found.stdout;
}

test("the manifests type-check against the Kubernetes API, and a misspelled field is caught", async () => {
  expect(manifests.map(({ kind }) => kind)).toContain("StatefulSet");
  expect(await typeErrors("manifests.ts", manifests)).toBe("");
  const wrong = JSON.stringify(manifests).replace("fsGroupChangePolicy", "fsGroupChange");
  expect(await typeErrors("wrong.ts", JSON.parse(wrong))).toMatch(/fsGroupChange/);
});

describe("nodes configured with the StatefulSet's environment variables", {
  tags: ["root"],
}, () => {
  const IDS = [1, 2, 3];
  const nodes = new Map<number, RunningCommand>();
  const certificates = join(directory, "certs");
  let machines: Machines;
  let container: Container;

  const hostOf = (id: number) => `balsa-${id}.balsa-peers`;

  const variablesOf = (id: number): Record<string, string> => {
    const variables = container.env.map(({ name, value = `${id}` }) => {
      const expanded = value.replace("$(BALSA_ID)", `${id}`).replace("/tls/", `${certificates}/`);
      return [name, expanded];
    });
    return { ...Object.fromEntries(variables), BALSA_DIR: join(machines.dir, `data${id}`) };
  };

  /** Each start gives the pod a new IP address, as Kubernetes does. */
  const start = (id: number) => {
    machines.changeAddress(hostOf(id));
    const argv = [process.execPath, MAIN, "serve"];
    nodes.set(id, machines.run(hostOf(id), variablesOf(id), argv));
  };

  const stop = async (id: number) => {
    nodes.get(id)?.child.kill("SIGTERM");
    expect(await nodes.get(id)?.ended).toEqual({ code: 0, signal: null });
  };

  /** Runs a program in the pod of node `id`, as `kubectl exec` does. */
  const execute = async (id: number, ...argv: string[]): Promise<string> => {
    const command = machines.run(hostOf(id), variablesOf(id), [process.execPath, ...argv]);
    await command.ended;
    return command.out + command.err;
  };

  const survivesLoss = () =>
    expect
      .poll(() => execute(1, MAIN, "status"), { timeout: 60_000, interval: 500 })
      .toContain("the cluster can survive the loss of 1 more node");

  beforeAll(async () => {
    const set = manifests.find(({ kind }) => kind === "StatefulSet") as StatefulSet;
    [container] = set.spec.template.spec.containers;
    mkdirSync(certificates);
    const [, names = ""] =
      /--nodes (\S+)/.exec(readFileSync(join(FOLDER, "README.md"), "utf8")) ?? [];
    await balsa("cert", "--dir", certificates, "--nodes", names);
    machines = new Machines(IDS.map(hostOf));
  });

  afterAll(async () => {
    killAll();
    await Promise.all([...nodes.values()].map(({ ended }) => ended));
    machines?.remove();
  });

  test("the nodes form a cluster when they start out of order, and respond to their probes", async () => {
    for (const id of [3, 1, 2]) {
      start(id);
      await nodes.get(id)?.prints(/listening/);
    }
    await survivesLoss();
    expect(await execute(2, MAIN, "sql", "CREATE TABLE city (name TEXT)")).toContain("ok");
    expect(await execute(3, MAIN, "sql", "INSERT INTO city VALUES ('Lisboa')")).toContain("ok");
    for (const probe of PROBES) {
      const url = `https://${hostOf(3)}:4001${container[probe].httpGet.path}`;
      const script = `require("https").get("${url}", { rejectUnauthorized: false }, (answer) => {
        console.log(answer.statusCode);
        answer.resume();
      })`;
      expect(await execute(1, "-e", script), probe).toBe("200\n");
    }
  });

  test("the nodes find each other again when every restart changes their IP addresses", async () => {
    for (const id of isSoak ? [3, 2, 1] : [3]) {
      await stop(id);
      start(id);
      await nodes.get(id)?.prints(/listening/);
      await survivesLoss();
    }
    await Promise.all(IDS.map(stop));
    for (const id of [2, 1, 3]) start(id);
    await survivesLoss();
    expect(await execute(1, MAIN, "sql", "SELECT name FROM city")).toContain("Lisboa");
  });
});
