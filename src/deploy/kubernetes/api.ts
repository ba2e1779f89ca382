/** The few calls to the Kubernetes API that the chart's hooks make from inside a pod. */

import { once } from "node:events";
import { readFileSync } from "node:fs";
import { request } from "node:https";
import { text } from "node:stream/consumers";
import { OperatorError } from "../../model/operator.ts";

const ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount";
const CALL_MS_MAX = 20_000;
const AS_HELM = "?fieldManager=helm&force=true";
const GROUPS = {
  pods: "api/v1",
  configmaps: "api/v1",
  statefulsets: "apis/apps/v1",
  controllerrevisions: "apis/apps/v1",
  jobs: "apis/batch/v1",
};

export interface StatefulSet {
  readonly metadata: {
    readonly generation: number;
    readonly labels: object;
    readonly annotations: object;
  };
  readonly spec: { readonly ordinals?: { readonly start: number }; readonly replicas?: number };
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
  readonly controllerrevisions: {
    readonly data: { readonly spec: { readonly template: { readonly $patch?: string } } };
  };
  readonly jobs: object;
  readonly configmaps: object;
}

/** Each method returns null if the object does not exist, and throws BalsaError if it fails. */
export interface KubernetesApi {
  get<K extends keyof Resources>(kind: K, name: string): Promise<Resources[K] | null>;
  /** @param change a JSON merge patch (RFC 7386) */
  patch(kind: keyof Resources, name: string, change: object): Promise<unknown>;
  /** Replaces an object's fields in Helm's name, so that Helm's next change does not conflict. */
  apply(kind: keyof Resources, name: string, object: object): Promise<unknown>;
  delete(kind: keyof Resources, name: string): Promise<unknown>;
}

export function openApi(namespace: string): KubernetesApi {
  const call = async (method: string, kind: keyof Resources, name: string, body?: object) => {
    const { KUBERNETES_SERVICE_HOST: host, KUBERNETES_SERVICE_PORT: port } = process.env;
    const type = name.endsWith(AS_HELM) ? "apply-patch+yaml" : "merge-patch+json";
    const sent = request({
      ...{ host, port, method, path: `/${GROUPS[kind]}/namespaces/${namespace}/${kind}/${name}` },
      ca: readFileSync(`${ACCOUNT}/ca.crt`),
      headers: {
        // Kubernetes replaces the token every hour.
        authorization: `Bearer ${readFileSync(`${ACCOUNT}/token`, "utf8")}`,
        "content-type": `application/${type}`,
      },
      signal: AbortSignal.timeout(CALL_MS_MAX),
    }).end(JSON.stringify(body));
    const [response] = await once(sent, "response");
    const answer = await text(response);
    if (response.statusCode === 404) return null;
    if (response.statusCode < 300) return JSON.parse(answer);
    throw new OperatorError(
      "REFUSED",
      `Kubernetes has refused ${method} ${kind}/${name}: ${answer}`,
    );
  };
  return {
    get: (kind, name) => call("GET", kind, name),
    patch: (kind, name, change) => call("PATCH", kind, name, change),
    apply: (kind, name, object) => call("PATCH", kind, name + AS_HELM, object),
    delete: (kind, name) => call("DELETE", kind, `${name}?propagationPolicy=Background`),
  };
}

/** While a StatefulSet is held, its pod keeps the template that it has. */
export function setHeld(api: KubernetesApi, name: string, isHeld: boolean): Promise<unknown> {
  const updateStrategy = { rollingUpdate: { partition: isHeld ? 1 : 0 } };
  return api.patch("statefulsets", name, { spec: { updateStrategy } });
}

/**
 * Gives a held StatefulSet the template of its pod again. Holding alone is not enough, because
 * Kubernetes considers an update complete as soon as a StatefulSet is scaled to zero.
 */
export async function revertTemplate(api: KubernetesApi, name: string): Promise<void> {
  const set = await api.get("statefulsets", name);
  const current = set?.status.currentRevision;
  if (set === null || !current || current === set.status.updateRevision) return;
  const revision = await api.get("controllerrevisions", current);
  if (revision === null) return;
  const { $patch: _, ...template } = revision.data.spec.template;
  const { replicas: __, ...spec } = set.spec;
  // The admission policy requires another value here whenever the template changes.
  const annotations = { ...set.metadata.annotations, "balsa/values": "reverted" };
  const metadata = { name, labels: set.metadata.labels, annotations };
  const object = { apiVersion: "apps/v1", kind: "StatefulSet", metadata };
  await api.apply("statefulsets", name, { ...object, spec: { ...spec, template } });
}
