/**
 * Renders the Helm chart, checks it against Kubernetes' types, and runs its pods' commands in
 * network namespaces. `make containers` runs it on Kubernetes.
 *
 * @module-tag micromamba
 */

import { execFile } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { promisify } from "node:util";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import manifest from "../../../package.json" with { type: "json" };
import { FOUNDED_MAP } from "../../../src/deploy/kubernetes/chart-file.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { balsa, killAll, MAIN } from "../../cli/command.ts";
import { Machines } from "../../support/faults/network-namespaces.ts";
import { HELM, installFromConda } from "../../support/programs/conda.ts";
import { installPackages } from "../../support/programs/npm-packages.ts";

const ROOT = new URL("../../..", import.meta.url).pathname;
const CHART = join(ROOT, "cluster/deploy/kubernetes");
const ALL_OPTIONS = {
  imagePullSecrets: [{ name: "registry" }],
  storage: { size: "1Ti", className: "fast" },
  nodeSelector: { pool: "databases" },
  tolerations: [{ operator: "Exists" }],
  priorityClassName: "high",
  podAnnotations: { restarted: 1 },
  admissionPolicy: false,
  serviceAccountAnnotations: { role: "backups" },
  allowedClients: [{ podSelector: { matchLabels: { app: "shop" } } }],
  rebuildFlags: ["--accept-fork"],
  prometheus: { rules: true, tokenSecret: "metrics", labels: { release: "monitoring" } },
};

// biome-ignore lint/suspicious/noExplicitAny: the type check below covers the manifests
type Manifest = any;

const directory = mkdtempSync(join(tmpdir(), "balsa-chart-"));
const folder = join(directory, "production");
let helm = "";
let yaml: { parseAllDocuments(text: string): { toJS(): Manifest }[] };

beforeAll(async () => {
  const [bin] = await Promise.all([
    installFromConda(join(directory, "helm"), HELM),
    installPackages(directory, ["yaml@2.9.0", "kubernetes-types@1.30.0"]),
  ]);
  helm = join(bin, "helm");
  yaml = await import(join(directory, "node_modules/yaml/dist/index.js"));
  const procedures = join(directory, "procedures.mjs");
  writeFileSync(procedures, "export const answer = () => 42;");
  const flags = ["--kubernetes", "shop", "--no-archive", "--procedures", procedures];
  const settings = ["--set", "BALSA_READERS_MAX=2", "--set", "NOTE=a: #b"];
  const made = await balsa("init", "db-1", "db-2", "db-3", "--dir", folder, ...flags, ...settings);
  expect(made).toMatchObject({ code: 0, out: expect.stringContaining("helm upgrade --install") });
});

afterAll(() => removeDirectory(directory));

async function render(values: object = {}, namespace = "shop"): Promise<Manifest[]> {
  const path = join(directory, "values.json");
  const given = { image: "balsa:1", folder: readFileSync(join(folder, "helm.json"), "utf8") };
  writeFileSync(path, JSON.stringify({ ...given, ...values }));
  const words = ["template", "balsa", CHART, "--namespace", namespace, "--values", path];
  const { stdout } = await promisify(execFile)(helm, words);
  return yaml.parseAllDocuments(stdout).flatMap((document) => document.toJS() ?? []);
}

function find(all: Manifest[], kind: string, name = "balsa"): Manifest {
  return all.find((one) => one.kind === kind && one.metadata.name === name);
}

/** Returns the errors that the TypeScript compiler reports for the manifests. */
async function typeErrors(all: readonly Manifest[]): Promise<string> {
  const lines = all.map((object, at) => {
    const [group = ""] = object.apiVersion.split(/[./]/);
    const path = `kubernetes-types/${group === "v1" ? "core" : group}/v1`;
    return `export const object${at}: import("${path}").${object.kind} = ${JSON.stringify(object)};\n`;
  });
  // The package omits this field of Kubernetes' schema.
  const omitted = `import "kubernetes-types/admissionregistration/v1";
  declare module "kubernetes-types/admissionregistration/v1" {
    interface NamedRuleWithOperations { resources?: string[] }
  }`;
  writeFileSync(join(directory, "manifests.ts"), `${lines.join("")}${omitted}`);
  const options = ["--strict", "--module", "nodenext", "--types", "", "--noEmit", "manifests.ts"];
  const tsc = promisify(execFile)(join(ROOT, "node_modules/.bin/tsc"), options, { cwd: directory });
  return (await tsc.catch((error: { readonly stdout: string }) => error)).stdout;
}

/** Returns the files of a pod's projected volume, by their paths. */
function projectedFiles(all: Manifest[], pod: Manifest): Map<string, Buffer> {
  const { sources } = pod.volumes.find(({ name }: Manifest) => name === "folder").projected;
  return new Map(
    sources.flatMap(({ secret }: Manifest) => {
      if (secret === undefined) return [];
      const { data } = find(all, "Secret", secret.name);
      const items = secret.items ?? Object.keys(data).map((key) => ({ key, path: key }));
      return items.map(({ key, path }: Manifest) => [path, Buffer.from(data[key], "base64")]);
    }),
  );
}

test("the chart has the package's version", () => {
  const [chart] = yaml.parseAllDocuments(readFileSync(join(CHART, "Chart.yaml"), "utf8"));
  expect(chart?.toJS()).toMatchObject({ version: manifest.version, appVersion: manifest.version });
});

test("the manifests have Kubernetes' types, with and without the options", async () => {
  const plain = await render();
  expect(await typeErrors(plain)).toBe("");
  const all = await render(ALL_OPTIONS);
  expect(await typeErrors(all.filter((one) => !one.apiVersion.startsWith("monitoring")))).toBe("");
  const misspelled = JSON.stringify(plain).replace("fsGroupChangePolicy", "fsGroupChange");
  expect(await typeErrors(JSON.parse(misspelled))).toMatch(/fsGroupChange/);
});

test("each option reaches the manifests", async () => {
  const all = await render(ALL_OPTIONS);
  const { template, volumeClaimTemplates } = find(all, "StatefulSet", "db-2").spec;
  const { imagePullSecrets, nodeSelector, tolerations, priorityClassName } = ALL_OPTIONS;
  for (const { spec } of [template, find(all, "Job", "balsa-check").spec.template])
    expect(spec).toMatchObject({ imagePullSecrets, nodeSelector, tolerations, priorityClassName });
  expect(template.metadata.annotations.restarted).toBe("1");
  expect(find(all, "ValidatingAdmissionPolicy", "balsa-shop")).toBeUndefined();
  expect(template.spec.initContainers[0].args).toContain("--accept-fork");
  expect(volumeClaimTemplates[0].spec).toMatchObject({
    storageClassName: "fast",
    resources: { requests: { storage: "1Ti" } },
  });
  for (const name of ["balsa", "balsa-check"])
    expect(find(all, "ServiceAccount", name).metadata.annotations.role).toBe("backups");
  expect(find(all, "NetworkPolicy").spec.ingress[0].from).toContainEqual(
    ALL_OPTIONS.allowedClients[0],
  );
  expect(find(all, "PrometheusRule").spec.groups[0].rules[0].alert).toBe("BalsaNoLeader");
  expect(find(all, "PodMonitor").spec.podMetricsEndpoints[0].authorization.credentials.name).toBe(
    "metrics",
  );
  expect(
    template.spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution,
  ).toHaveLength(1);
  expect(
    find(await render({ spread: false }), "StatefulSet", "db-2").spec.template.spec.affinity,
  ).toBeUndefined();
});

test("the annotation that the admission policy compares changes only with the values", async () => {
  const markOf = async (values: object) =>
    find(await render(values), "StatefulSet", "db-2").metadata.annotations["balsa/values"];
  const { spec } = find(await render(), "ValidatingAdmissionPolicy", "balsa-shop");
  expect(spec.validations[0].expression).toContain("'balsa/values'");
  expect(await markOf({})).toBe(await markOf({}));
  expect(await markOf({ image: "balsa:2" })).not.toBe(await markOf({}));
});

test.for<[string, object, string, RegExp]>([
  ["without a folder", { folder: "" }, "shop", /--set-file folder=/],
  ["with nothing installed", { folder: "installed" }, "shop", /no installed folder/],
  ["without an image", { image: "" }, "shop", /set image/],
  ["in another namespace", {}, "other", /--namespace shop/],
  ["with an option that it does not have", { replicas: 5 }, "shop", /replicas/],
])("the chart is refused %s", async ([, values, namespace, message]) => {
  await expect(render(values, namespace)).rejects.toThrow(message);
});

test("a node's pod has its own key, and neither another node's nor the CA's", async () => {
  const all = await render();
  const files = projectedFiles(all, find(all, "StatefulSet", "db-2").spec.template.spec);
  const keys = [...files.values()].map(String).filter((text) => text.includes("PRIVATE KEY"));
  expect(keys).toEqual([readFileSync(join(folder, "certs/node-2.key"), "utf8")]);
  for (const name of ["ca.key", "client-admin.key"])
    expect(JSON.stringify(all)).not.toContain(readFileSync(join(folder, "certs", name), "base64"));
});

test("the rollout may record the founding where the pods see it, and Helm does not reset that", async () => {
  const all = await render();
  expect(find(all, "ConfigMap", FOUNDED_MAP)).not.toHaveProperty("data");
  expect(find(all, "Role", "balsa-rollout").rules).toContainEqual(
    expect.objectContaining({ resourceNames: [FOUNDED_MAP], verbs: ["patch"] }),
  );
  const { volumes } = find(all, "StatefulSet", "db-2").spec.template.spec;
  expect(volumes.find(({ name }: Manifest) => name === "folder").projected.sources).toContainEqual({
    configMap: { name: FOUNDED_MAP, optional: true },
  });
});

test("the pods' commands form a cluster with the folder's procedures", {
  tags: ["root"],
}, async () => {
  const all = await render();
  const machines = new Machines([1, 2, 3].map((id) => `db-${id}.shop.svc`));
  onTestFinished(() => {
    killAll();
    machines.remove();
  });
  const start = (id: number, args: (pod: Manifest) => string[]) => {
    const pod = find(all, "StatefulSet", `db-${id}`).spec.template.spec;
    const root = join(machines.dir, `pod-${id}`);
    const moved = (text: string) => text.replace(/^(?=\/data|\/etc\/balsa)/, root);
    for (const [name, content] of projectedFiles(all, pod)) {
      const path = join(moved("/etc/balsa"), name);
      mkdirSync(dirname(path), { recursive: true });
      writeFileSync(path, content, { mode: 0o440 });
    }
    const variables = pod.containers[0].env.map(({ name, valueFrom }: Manifest) => {
      const { data } = find(all, "Secret", valueFrom.secretKeyRef.name);
      return [name, moved(atob(data[valueFrom.secretKeyRef.key]))];
    });
    expect(variables).toContainEqual(["NOTE", "a: #b"]);
    const argv = [process.execPath, MAIN, ...args(pod).map(moved)];
    return machines.run(`db-${id}.shop.svc`, Object.fromEntries(variables), argv);
  };
  for (const id of [3, 1, 2]) {
    machines.changeAddress(`db-${id}.shop.svc`);
    const prepare = start(id, (pod) => [...pod.initContainers[0].args, "--pod", `db-${id}-${id}`]);
    expect(await prepare.ended, prepare.err).toMatchObject({ code: 0 });
    await start(id, (pod) => pod.containers[0].args).prints(/listening/);
  }
  await start(2, () => ["sql", "CALL answer()"]).prints(/42/);
});
