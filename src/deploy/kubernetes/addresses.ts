/** The names of a cluster's nodes in Kubernetes, where each machine is a Service with one pod. */

import { OperatorError } from "../../model/operator.ts";
import type { ClusterRecord, Machine } from "../folder/saved-cluster.ts";

/** The Service that routes to all nodes that are ready. */
const CLUSTER_SERVICE = "balsa";
const PORT = 4001;
/** Kubernetes appends to a name, and limits the result to 63 characters. */
const NAME = /^[a-z]([a-z0-9-]{0,38}[a-z0-9])?$/;

export interface PodMachine extends Machine {
  /** The name of its Service and its StatefulSet. */
  readonly name: string;
}

type Place = Pick<ClusterRecord, "namespace">;

/** Returns the HOST:PORT of the Service for apps, or null if the cluster is not in Kubernetes. */
export function serviceAddress({ namespace }: Place): string | null {
  return namespace === undefined ? null : `${CLUSTER_SERVICE}.${namespace}.svc:${PORT}`;
}

/**
 * Completes a machine's address if the cluster is in Kubernetes.
 *
 * @throws BalsaError if the machine cannot be a Service
 */
export function addressIn(place: Place, address: string): string {
  if (place.namespace === undefined || serviceOf(place, address) !== null) return address;
  const name = address.replace(`:${PORT}`, "");
  if (NAME.test(name) && name !== CLUSTER_SERVICE) return `${name}.${place.namespace}.svc:${PORT}`;
  const rule = `up to 40 letters, digits and dashes, without a port, and is not ${CLUSTER_SERVICE}`;
  throw new OperatorError(
    "INVALID_ARGUMENT",
    `${name} cannot be a name in Kubernetes. A name has ${rule}`,
  );
}

/** Returns the machine's Service that has this address, or null if there is none. */
export function serviceOf({ namespace }: Place, address: string): string | null {
  const name = address.replace(`.${namespace}.svc:${PORT}`, "");
  return NAME.test(name) && name !== CLUSTER_SERVICE ? name : null;
}

/** Returns the machines that the chart runs. Other members may be embedded in apps. */
export function podMachines(record: Pick<ClusterRecord, "namespace" | "machines">): PodMachine[] {
  return record.machines.flatMap((machine) => {
    const name = serviceOf(record, machine.address);
    return name === null ? [] : { ...machine, name };
  });
}

/** A StatefulSet numbers its pod, and so its volume, with the node's id. */
export function podOf({ name, id }: PodMachine): string {
  return `${name}-${id}`;
}

/** Returns the command that deletes these nodes' volumes, and anything that Helm has left. */
export function deleteNodesCommand({ namespace }: Place, machines: readonly Machine[]): string {
  const selector = `balsa/node in (${machines.map(({ id }) => id)})`;
  return `kubectl delete all,secret,pvc --selector '${selector}' --namespace ${namespace}`;
}
