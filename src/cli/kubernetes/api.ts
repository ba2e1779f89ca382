/** The few calls to the Kubernetes API that the chart's hooks make from inside a pod. */

import { once } from "node:events";
import { readFileSync } from "node:fs";
import { request } from "node:https";
import { text } from "node:stream/consumers";
import { CliError, EXIT } from "../result.ts";

const ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount";
const CALL_MS_MAX = 20_000;
const GROUPS = { pods: "api/v1", statefulsets: "apis/apps/v1", jobs: "apis/batch/v1" };

export interface StatefulSet {
  readonly metadata: { readonly generation: number };
  readonly spec: { readonly ordinals?: { readonly start: number } };
  readonly status: {
    readonly observedGeneration?: number;
    /** The template of a held pod. */
    readonly currentRevision?: string;
    readonly updateRevision?: string;
  };
}

export interface ContainerStatus {
  readonly restartCount: number;
  /** Whether it is running, and has passed its startup probe. */
  readonly started?: boolean;
  readonly state: { readonly running?: object; readonly waiting?: Reason };
  readonly lastState: { readonly terminated?: Reason };
}

interface Reason {
  readonly reason?: string;
  readonly message?: string;
}

export interface Pod {
  readonly metadata: {
    readonly uid: string;
    readonly labels: { readonly "controller-revision-hash": string };
    readonly deletionTimestamp?: string;
  };
  readonly status: {
    readonly conditions?: readonly (Reason & { readonly type: string; readonly status: string })[];
    readonly initContainerStatuses?: readonly ContainerStatus[];
    readonly containerStatuses?: readonly ContainerStatus[];
  };
}

interface Resources {
  readonly pods: Pod;
  readonly statefulsets: StatefulSet;
  readonly jobs: object;
}

/** Each method returns null if the object does not exist, and throws CliError if it fails. */
export interface KubernetesApi {
  get<K extends keyof Resources>(kind: K, name: string): Promise<Resources[K] | null>;
  /** @param change a JSON merge patch (RFC 7386) */
  patch(kind: keyof Resources, name: string, change: object): Promise<unknown>;
  delete(kind: keyof Resources, name: string): Promise<unknown>;
}

export function openApi(namespace: string): KubernetesApi {
  const call = async (method: string, kind: keyof Resources, name: string, body?: object) => {
    const { KUBERNETES_SERVICE_HOST: host, KUBERNETES_SERVICE_PORT: port } = process.env;
    const sent = request({
      ...{ host, port, method, path: `/${GROUPS[kind]}/namespaces/${namespace}/${kind}/${name}` },
      ca: readFileSync(`${ACCOUNT}/ca.crt`),
      headers: {
        // Kubernetes replaces the token every hour.
        authorization: `Bearer ${readFileSync(`${ACCOUNT}/token`, "utf8")}`,
        "content-type": "application/merge-patch+json",
      },
      signal: AbortSignal.timeout(CALL_MS_MAX),
    }).end(JSON.stringify(body));
    const [response] = await once(sent, "response");
    const answer = await text(response);
    if (response.statusCode === 404) return null;
    if (response.statusCode < 300) return JSON.parse(answer);
    throw new CliError(EXIT.failed, `Kubernetes has refused ${method} ${kind}/${name}: ${answer}`);
  };
  return {
    get: (kind, name) => call("GET", kind, name),
    patch: (kind, name, change) => call("PATCH", kind, name, change),
    delete: (kind, name) => call("DELETE", kind, `${name}?propagationPolicy=Background`),
  };
}

/** While a StatefulSet is held, its pod keeps the template that it has. */
export function setHeld(api: KubernetesApi, name: string, isHeld: boolean): Promise<unknown> {
  const updateStrategy = { rollingUpdate: { partition: isHeld ? 1 : 0 } };
  return api.patch("statefulsets", name, { spec: { updateStrategy } });
}
