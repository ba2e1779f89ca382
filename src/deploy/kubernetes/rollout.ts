/**
 * Runs after Helm has changed the held StatefulSets. It lets them replace their pods one at a time,
 * each only while all other nodes are working, and the leader's last.
 */

import { isMissingImage } from "../../client/admin/health.ts";
import { healthText } from "../../client/admin/health-text.ts";
import type { ClusterStatus } from "../../client/index.ts";
import { OperatorError } from "../../model/operator.ts";
import { type Lines, linesOf } from "../../std/terminal-text.ts";
import {
  type Baseline,
  baselineOf,
  isWorking,
  regression,
  statusOf,
} from "../folder/cluster-check.ts";
import type { OnSetupEvent } from "../setup-events.ts";
import { type PodMachine, podOf } from "./addresses.ts";
import { type KubernetesApi, type Pod, revertTemplate, setHeld } from "./api.ts";

export interface RolloutParts {
  readonly machines: readonly PodMachine[];
  readonly api: KubernetesApi;
  readonly onEvent: OnSetupEvent;
  /** How long to wait for a node that is not making progress. */
  readonly patienceMs: number;
  status(): Promise<ClusterStatus>;
  /** Keeps pods with empty volumes from founding the folder's cluster again. */
  recordFounding(): Promise<unknown>;
  /** Lets only the nodes with this engine version lead. */
  upgrade(version: string): Promise<unknown>;
  hasNewCertificate(machine: PodMachine): Promise<boolean>;
  /** Pauses between two polls. @returns the time in milliseconds */
  pause(): Promise<number>;
}

interface PodState {
  readonly machine: PodMachine;
  readonly pod: Pod | null;
  /** Whether the pod has an earlier template. Null until Kubernetes has seen the latest one. */
  readonly isOutdated: boolean | null;
}

interface Snapshot {
  readonly pods: readonly PodState[];
  readonly cluster: ClusterStatus;
}

/** A first failure may be the result of the order in which pods start. */
const CRASHES_MAX = 3;

export class Rollout {
  readonly #parts: RolloutParts;
  /** The ids of the nodes that may replace their pods. */
  readonly #released = new Set<number>();
  /** The ids of the nodes that have been ready at any time during this rollout. */
  readonly #wereReady = new Set<number>();
  /** How often each pod's containers had restarted when it was first seen, by its uid. */
  readonly #restarts = new Map<string, number>();
  #hasRecordedFounding = false;

  constructor(parts: RolloutParts) {
    this.#parts = parts;
  }

  /** @throws BalsaError if a node does not work. Nodes not yet replaced keep their template. */
  async run(): Promise<void> {
    const { machines, api, onEvent } = this.#parts;
    try {
      await this.#replaceAll();
    } catch (error) {
      for (const { name } of machines.filter(({ id }) => !this.#released.has(id)))
        await revertTemplate(api, name).catch(({ message }: Error) =>
          onEvent({
            kind: "step",
            text: `do not scale ${name} to zero, because it would get the change: ${message}\n`,
          }),
        );
      throw error;
    }
  }

  async #replaceAll(): Promise<void> {
    const { machines, api, onEvent } = this.#parts;
    for (const machine of machines) {
      await api.patch("statefulsets", machine.name, { spec: { replicas: 1 } });
      // A change to a pod makes the kubelet refresh its Secrets now, and not within a minute.
      const annotations = { "balsa/rolled-out-at": new Date().toISOString() };
      await api.patch("pods", podOf(machine), { metadata: { annotations } });
    }
    let now = await this.#untilWorking(null);
    const baseline = baselineOf(now.cluster);
    for (const _ of machines) {
      const outdated = now.pods.flatMap(({ machine, isOutdated }) => (isOutdated ? machine : []));
      const next = outdated.find(({ id }) => id !== now.cluster.leader?.id) ?? outdated[0];
      if (next === undefined) break;
      if (outdated.length === 1) await this.#switchEngine(next, now.cluster);
      onEvent({ kind: "step", text: `restarting ${next.name}\n` });
      await this.#release(next);
      now = await this.#untilWorking(baseline);
    }
    onEvent({ kind: "step", text: ["all nodes are up to date\n", healthText(now.cluster)] });
  }

  async #release(machine: PodMachine): Promise<void> {
    if (!this.#released.has(machine.id)) await setHeld(this.#parts.api, machine.name, false);
    this.#released.add(machine.id);
  }

  /**
   * Releases the nodes that are up to date, and those that have been down from the beginning, which
   * the new template may repair. The latter wait if other pods have that template, and none of them
   * has started.
   */
  async #releaseHarmless(pods: readonly PodState[]): Promise<void> {
    const updated = pods.filter(({ isOutdated }) => isOutdated === false);
    const mayRepair = updated.length === 0 || updated.some(({ pod }) => hasStarted(pod));
    for (const { machine, pod, isOutdated } of pods) {
      if (isReady(pod)) this.#wereReady.add(machine.id);
      if (isOutdated === false || (mayRepair && !this.#wereReady.has(machine.id)))
        await this.#release(machine);
    }
  }

  /** Otherwise, no node could lead for some seconds after the last old one has stopped. */
  async #switchEngine(last: PodMachine, cluster: ClusterStatus): Promise<void> {
    const others = this.#parts.machines.filter((machine) => machine !== last);
    const status = statusOf(cluster, others[0]?.id);
    if (others.length < 2 || status === null || status.ownEngineVersion === status.engineVersion)
      return;
    this.#parts.onEvent({
      kind: "step",
      text: `switching to the engine version ${status.ownEngineVersion}\n`,
    });
    await this.#parts.upgrade(status.ownEngineVersion);
  }

  async #observe(): Promise<Snapshot> {
    const { machines, api } = this.#parts;
    const stateOf = async (machine: PodMachine): Promise<PodState> => {
      const set = await api.get("statefulsets", machine.name);
      const pod = await api.get("pods", podOf(machine));
      const isSeen = set !== null && set.status.observedGeneration === set.metadata.generation;
      const revision = pod?.metadata.labels["controller-revision-hash"];
      const isOutdated = isSeen && pod !== null ? revision !== set.status.updateRevision : null;
      // A recreated StatefulSet has lost this, and would give its next pod the new template.
      if (isOutdated && !this.#released.has(machine.id) && set?.status.currentRevision !== revision)
        await api.patch("statefulsets", `${machine.name}/status`, {
          status: { currentRevision: revision },
        });
      return { machine, pod, isOutdated };
    };
    const pods = await Promise.all(machines.map(stateOf));
    // This comes last, because it decides whether a node may be stopped.
    return { pods, cluster: await this.#parts.status() };
  }

  /** Waits until all nodes work, and those that have been released have their new pods. */
  async #untilWorking(baseline: Baseline | null): Promise<Snapshot> {
    const { pause, patienceMs, onEvent } = this.#parts;
    let [shown, progressAtMs] = ["", await pause()];
    for (;;) {
      const now = await this.#observe();
      if (now.cluster.leader !== null && !this.#hasRecordedFounding) {
        await this.#parts.recordFounding();
        this.#hasRecordedFounding = true;
      }
      await this.#releaseHarmless(now.pods);
      const faults: string[] = [];
      for (const state of now.pods) {
        const fault = await this.#faultOf(state, now.cluster);
        if (fault !== null) faults.push(`${state.machine.name} ${fault}`);
      }
      const fault = faults.length > 0 ? faults.join("; ") : clusterFault(now.cluster, baseline);
      if (fault === null) return now;
      if (fault !== shown) onEvent({ kind: "step", text: `waiting: ${fault}\n` });
      shown = fault;
      const nowMs = await pause();
      if (now.pods.some((state) => isCopying(state, now.cluster))) progressAtMs = nowMs;
      // A node with an empty volume fails until the others have started.
      if (now.pods.some(({ pod }) => !hasStarted(pod) && restartsOf(pod) === 0))
        this.#restarts.clear();
      const crashed = now.pods.find((state) => this.#keepsCrashing(state));
      if (crashed !== undefined) throw stopped(crashText(crashed));
      if (nowMs - progressAtMs > patienceMs) throw stopped([`${fault}\n`, healthText(now.cluster)]);
    }
  }

  async #faultOf(
    { machine, pod, isOutdated }: PodState,
    cluster: ClusterStatus,
  ): Promise<string | null> {
    if (pod === null) return `has no pod; see kubectl describe statefulset ${machine.name}`;
    if (pod.metadata.deletionTimestamp !== undefined) return "is stopping";
    if (isOutdated === null || (isOutdated && this.#released.has(machine.id))) return "is stopping";
    if (!isReady(pod)) return `is not ready${reasonOf(pod)}`;
    const member = statusOf(cluster, cluster.leader?.id)?.members.find(
      ({ id }) => id === machine.id,
    );
    if (!isWorking(cluster, machine.id) || member?.awaitsVote) return "has not joined the others";
    return isOutdated || (await this.#parts.hasNewCertificate(machine))
      ? null
      : "has its old certificate";
  }

  #keepsCrashing({ pod, isOutdated }: PodState): boolean {
    if (pod === null || isOutdated !== false || isReady(pod)) return false;
    const count = restartsOf(pod);
    const first = this.#restarts.get(pod.metadata.uid) ?? count;
    this.#restarts.set(pod.metadata.uid, first);
    return count - first >= CRASHES_MAX - 1;
  }
}

function isReady(pod: Pod | null): boolean {
  return (
    pod?.status.conditions?.some(({ type, status }) => type === "Ready" && status === "True") ===
    true
  );
}

function hasStarted(pod: Pod | null): boolean {
  return pod?.status.containerStatuses?.every(({ started }) => started) === true;
}

function restartsOf(pod: Pod | null): number {
  return pod === null ? 0 : containersOf(pod).reduce((sum, one) => sum + one.restartCount, 0);
}

function containersOf({ status }: Pod) {
  return [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];
}

/** Returns what Kubernetes says about a pod that has not started, in parentheses. */
function reasonOf(pod: Pod): string {
  const unscheduled = pod.status.conditions?.find(({ type }) => type === "PodScheduled")?.message;
  const reason =
    unscheduled ??
    containersOf(pod).find(({ state }) => state.waiting?.message)?.state.waiting?.message;
  return reason === undefined ? "" : ` (${reason})`;
}

/** Whether the node is being restored from the archive, or is downloading the data. */
function isCopying({ machine, pod }: PodState, cluster: ClusterStatus): boolean {
  const isRestoring = pod?.status.initContainerStatuses?.some(({ state }) => state.running);
  return isRestoring === true || statusOf(cluster, machine.id)?.copying !== undefined;
}

function clusterFault(cluster: ClusterStatus, baseline: Baseline | null): string | null {
  const settling = cluster.problems.find(
    (one) =>
      one.code === "NODE_BEHIND" ||
      isMissingImage(one) ||
      (one.code === "NO_SPARE_VOTER" && cluster.nodes.length > 2),
  );
  const worse = baseline && regression(baseline, cluster);
  return settling?.message ?? (worse && `the cluster is worse off: ${worse}`);
}

function crashText({ machine, pod }: PodState): Lines {
  const ends =
    pod === null ? [] : containersOf(pod).map(({ lastState }) => lastState.terminated?.message);
  return linesOf(
    `${machine.name} does not start:\n${ends.findLast(Boolean)?.trim() ?? "see its log"}\n`,
  );
}

function stopped(why: Lines): OperatorError {
  const advice =
    "No other node was restarted since. Fix the problem or undo the change, and run helm upgrade again";
  return new OperatorError("REFUSED", ["the rollout has stopped: ", why, advice]);
}
