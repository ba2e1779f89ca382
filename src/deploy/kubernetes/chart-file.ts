/** Writes `helm.json`, from which the chart makes the nodes and their Secrets. */

import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { join, relative } from "node:path";
import { shellWord } from "../../std/shell-command.ts";
import { sharedVariables } from "../folder/configuration.ts";
import {
  type ClusterRecord,
  formerSourceOf,
  foundingIdOf,
  SAVED_FILES,
  type SavedCluster,
  savedTls,
} from "../folder/saved-cluster.ts";
import { podMachines } from "./addresses.ts";

export const CHART_FILE = "helm.json";
/** The SHA-256 fingerprint of each node's certificate, by id. */
export const FINGERPRINTS_FILE = "fingerprints.json";
/** Where the chart mounts a node's files. */
const CONFIG_DIR = "/etc/balsa";
/** Each pod has its own certificate under this name, so all pods can share one record. */
const OWN_CERTIFICATE = "node-own";

/** The ConfigMap in which the rollout records a founding. The nodes' pods mount it. */
export const FOUNDED_MAP = "balsa-founded";

/** The key in that ConfigMap, and so the file in a pod's folder. */
export function foundedKey(record: ClusterRecord): string {
  return `founded-${foundingIdOf(record)}`;
}

/**
 * @param allKeys the keys of all locations, if a rebuild restores from a former one
 * @returns the content of `CHART_FILE`, in which files are in base64
 */
export function chartFileText({ dir, record }: SavedCluster, allKeys: string | undefined): string {
  const read = (name: string) => readFileSync(join(dir, name), "base64");
  const readAll = (names: string[]) => Object.fromEntries(names.map((name) => [name, read(name)]));
  const encode = (text: string) => Buffer.from(text).toString("base64");
  const certificate = (name: string) => read(`${SAVED_FILES.certificates}/${name}`);
  const nodes = podMachines(record).map(({ id, name }) => {
    return { id, name, cert: certificate(`node-${id}.pem`), key: certificate(`node-${id}.key`) };
  });
  const fingerprints = nodes.map(({ id, cert }) => {
    return [id, new X509Certificate(Buffer.from(cert, "base64")).fingerprint256];
  });
  const mounted = { dir: CONFIG_DIR, record: { ...record, certificate: OWN_CERTIFICATE } };
  const isCode = (name: string) => name === SAVED_FILES.procedures;
  const content = {
    namespace: record.namespace,
    revision: record.revisions.at(-1),
    nodes,
    authority: certificate("ca.pem"),
    files: {
      ...readAll([SAVED_FILES.archiveKey, ...record.optionalFiles.filter((name) => !isCode(name))]),
      ...readAll(record.founding?.kind === "file" ? [SAVED_FILES.seed] : []),
      ...(formerSourceOf(record) === null
        ? {}
        : { [SAVED_FILES.formerKeys]: encode(`${allKeys}`) }),
      [SAVED_FILES.record]: encode(JSON.stringify(mounted.record)),
      [FINGERPRINTS_FILE]: encode(JSON.stringify(Object.fromEntries(fingerprints))),
    },
    code: readAll([
      ...record.optionalFiles.filter(isCode),
      ...record.extensions.map(({ path }) => path),
    ]),
    variables: {
      ...sharedVariables(mounted),
      BALSA_PEERS: record.machines.map(({ id, address }) => `${id}=${address}`).join(","),
      BALSA_ENDPOINTS: record.machines.map(({ address }) => address).join(","),
      BALSA_TLS_CERT: savedTls(mounted).cert,
      BALSA_TLS_KEY: savedTls(mounted).key,
    },
  };
  return `${JSON.stringify(content)}\n`;
}

/** Tells the user how to put the folder into effect. */
export function helmText({ dir, record }: SavedCluster): string[] {
  const file = shellWord(`folder=${relative(".", join(dir, CHART_FILE))}`);
  return [
    "Next, roll it out, with your values in balsa.yaml (docs/guides/kubernetes.md):\n",
    "  helm upgrade --install balsa node_modules/balsa/cluster/deploy/kubernetes \\\n",
    `    --namespace ${record.namespace} --create-namespace --values balsa.yaml --set-file ${file}\n`,
  ];
}
