/** Runs the chart's rollout against a model of Kubernetes and of the nodes, with a fake clock. */

import { expect, test } from "vitest";
import type { KubernetesApi } from "../../src/deploy/kubernetes/api.ts";
import { Rollout } from "../../src/deploy/kubernetes/rollout.ts";

const PATIENCE_MS = 60_000;
/** A new pod is ready after this many seconds, and has its vote a little later. */
const [READY_AT, VOTES_AT] = [3, 6];

class Node {
  readonly name: string;
  readonly address: string;
  readonly id: number;
  revision = "old";
  /** The revision that a new pod gets while the node is held. */
  currentRevision = "old";
  /** The revision of its StatefulSet's template. */
  updateRevision = "new";
  isHeld = true;
  /** In seconds. */
  age = 100;
  /** The revisions with which the node crashes. */
  crashesWith: string[] = [];
  /** Whether the pod is ready, although the leader does not reach it. */
  isCut = false;
  copiesUntil = 0;

  constructor(id: number) {
    [this.id, this.name, this.address] = [id, `db-${id}`, `db-${id}.shop.svc:4001`];
  }

  deletePod(): void {
    Object.assign(this, { revision: this.isHeld ? this.currentRevision : "new", age: 0 });
  }

  get isCrashing(): boolean {
    return this.crashesWith.includes(this.revision);
  }

  get isReady(): boolean {
    return this.age >= Math.max(READY_AT, this.copiesUntil) && !this.isCrashing;
  }

  get votes(): boolean {
    return this.isReady && this.age >= VOTES_AT && !this.isCut;
  }

  get pod() {
    const lastState = { terminated: { message: "bad option" } };
    const restartCount = this.isCrashing ? this.age : 0;
    return {
      metadata: {
        uid: this.name + this.revision,
        labels: { "controller-revision-hash": this.revision },
      },
      status: {
        conditions: [{ type: "Ready", status: this.isReady ? "True" : "False" }],
        containerStatuses: [
          { restartCount, started: this.age > 0 && !this.isCrashing, state: {}, lastState },
        ],
      },
    };
  }
}

class Site {
  readonly nodes: Node[];
  readonly events: string[] = [];
  /** The most nodes that were without their vote when a working one was stopped, including it. */
  downMax = 0;
  newEngine = "1";
  problemsOfNew: object[] = [];
  nowMs = 0;
  recordedFoundings = 0;
  onTick = () => {};

  constructor(count = 3) {
    this.nodes = Array.from({ length: count }, (_, at) => new Node(at + 1));
  }

  #tick(): number {
    for (const node of this.nodes) {
      node.age += 1;
      if (node.isHeld || node.revision === "new") continue;
      const voted = node.votes;
      Object.assign(node, { revision: "new", age: 0 });
      if (voted)
        this.downMax = Math.max(this.downMax, this.nodes.filter(({ votes }) => !votes).length);
      this.events.push(node.name);
    }
    this.nowMs += 1_000;
    this.onTick();
    return this.nowMs;
  }

  #status() {
    const members = this.nodes.map((node) => ({
      id: node.id,
      connected: node.isReady && !node.isCut,
      awaitsVote: !node.votes,
    }));
    const nodes = this.nodes.map(({ id, revision, age, copiesUntil }) => {
      const copying = age < copiesUntil ? "downloading" : undefined;
      const ownEngineVersion = revision === "new" ? this.newEngine : "1";
      return {
        status: { id, members, problems: [], copying, ownEngineVersion, engineVersion: "1" },
      };
    });
    const leader = this.nodes.find(({ votes }) => votes) ?? null;
    const problems = this.events.length > 0 ? this.problemsOfNew : [];
    return { nodes, leader, problems, canLose: 1 };
  }

  run(): Promise<void> {
    const nodeOf = (name: string) => this.nodes.find((node) => name.startsWith(node.name))!;
    const setOf = ({ currentRevision, updateRevision }: Node) => ({
      metadata: { generation: 2 },
      spec: { template: { revision: updateRevision } },
      status: { observedGeneration: 2, currentRevision, updateRevision },
    });
    const api = {
      async get(kind: string, name: string) {
        if (kind === "controllerrevisions")
          return { data: { spec: { template: { revision: name } } } };
        return kind === "pods" ? nodeOf(name).pod : setOf(nodeOf(name));
      },
      async apply(_kind: string, name: string, { spec }: ReturnType<typeof setOf>) {
        nodeOf(name).updateRevision = spec.template.revision;
      },
      async patch(_kind: string, name: string, change: { readonly status?: object }) {
        if (name.endsWith("/status")) Object.assign(nodeOf(name), change.status);
        if (JSON.stringify(change).includes('"partition":0')) nodeOf(name).isHeld = false;
      },
    };
    return new Rollout({
      machines: this.nodes,
      api: api as unknown as KubernetesApi,
      onEvent() {},
      patienceMs: PATIENCE_MS,
      status: async () => this.#status() as never,
      upgrade: async (version) => this.events.push(`engine ${version}`),
      recordFounding: async () => (this.recordedFoundings += 1),
      hasNewCertificate: async () => true,
      pause: async () => this.#tick(),
    }).run();
  }
}

test("a rollout restarts one node at a time, waits for its vote, and ends with the leader", async () => {
  const site = new Site(5);
  await site.run();
  expect(site.events).toEqual(["db-2", "db-3", "db-4", "db-5", "db-1"]);
  expect(site.downMax).toBe(1);
  expect(site.nodes.every(({ votes, isHeld }) => votes && !isHeld)).toBe(true);
});

test("a rollout records the founding as soon as there is a leader, even if it fails later", async () => {
  const site = new Site();
  for (const node of site.nodes) node.isCut = true;
  await expect(site.run()).rejects.toThrow();
  expect(site.recordedFoundings).toBe(0);
  for (const node of site.nodes.slice(1)) node.isCut = false;
  await expect(site.run()).rejects.toThrow();
  expect(site.recordedFoundings).toBe(1);
});

test("a rollout releases the nodes that are up to date without restarting them", async () => {
  const site = new Site();
  for (const node of site.nodes) node.revision = "new";
  await site.run();
  expect([site.events, site.nodes.filter(({ isHeld }) => isHeld)]).toEqual([[], []]);
});

test("a rollout restarts nothing while a ready node is cut off, even with a second spare", async () => {
  const site = new Site(5);
  site.nodes[4]!.isCut = true;
  await expect(site.run()).rejects.toThrow(/db-5 has not joined the others/);
  expect(site.events).toEqual([]);
});

test("a rollout first repairs a node that is down", async () => {
  const site = new Site();
  site.nodes[2]!.crashesWith = ["old"];
  await site.run();
  expect([site.events, site.downMax]).toEqual([["db-3", "db-2", "db-1"], 1]);
});

test("an undo repairs a node, even if another one cannot start for its own reasons", async () => {
  const site = new Site();
  site.nodes[0]!.crashesWith = ["old"];
  Object.assign(site.nodes[1]!, { revision: "new", age: -1_000, copiesUntil: -1_000 });
  site.nodes[2]!.revision = "new";
  await expect(site.run()).rejects.toThrow(/db-2 is not ready/);
  expect(site.events).toEqual(["db-1"]);
});

test("a rollout repairs several nodes that are down", async () => {
  const site = new Site();
  for (const node of site.nodes) node.crashesWith = ["old"];
  await site.run();
  expect(site.events).toEqual(["db-1", "db-2", "db-3"]);
});

test.for(["old", "new"])(
  "a pod that is deleted during a failing rollout keeps its template, if the current revision was %s",
  async (currentRevision) => {
    const site = new Site();
    for (const node of site.nodes) node.currentRevision = currentRevision;
    site.onTick = () => {
      site.nodes[1]!.isCut = site.events.length > 0;
      if (site.nowMs === 5_000) site.nodes[2]!.deletePod();
    };
    await expect(site.run()).rejects.toThrow(/db-2 has not joined/);
    expect(site.nodes.map(({ revision }) => revision)).toEqual(["old", "new", "old"]);
    expect(site.nodes.map(({ updateRevision }) => updateRevision)).toEqual(["old", "new", "old"]);
  },
);

test("a repeated rollout does not give a failing template to a node that is restarting", async () => {
  const site = new Site();
  for (const node of site.nodes) node.crashesWith = ["new"];
  site.nodes[1]!.revision = "new";
  site.nodes[2]!.deletePod();
  await expect(site.run()).rejects.toThrow(/db-2 does not start/);
  expect(site.events).toEqual([]);
});

test("a rollout stops early at the first node that crashes, and quotes its error", async () => {
  const site = new Site();
  for (const node of site.nodes) node.crashesWith = ["new"];
  await expect(site.run()).rejects.toThrow(/db-2 does not start:\sbad option/);
  expect(site.events).toEqual(["db-2"]);
  expect(site.nowMs).toBeLessThan(PATIENCE_MS);
});

test("a rollout tolerates the crashes of a node while the others have not started", async () => {
  const site = new Site();
  for (const node of site.nodes) Object.assign(node, { revision: "new", age: -20 });
  Object.assign(site.nodes[0]!, { age: 0, crashesWith: ["new"] });
  site.onTick = () => {
    if (site.nodes[1]!.age > 0) site.nodes[0]!.crashesWith = [];
  };
  await expect(site.run()).resolves.toBeUndefined();
});

test("a rollout stops if the first restart causes a critical problem", async () => {
  const site = new Site();
  site.problemsOfNew = [{ code: "ARCHIVE_FAILING", severity: "critical" }];
  await expect(site.run()).rejects.toThrow(/worse off: it has the new problem ARCHIVE_FAILING/);
  expect(site.events).toEqual(["db-2"]);
});

test("a rollout keeps waiting for a node that is copying the data", async () => {
  const site = new Site();
  Object.assign(site.nodes[2]!, { revision: "new", age: 0, copiesUntil: 600 });
  await site.run();
  expect([site.events, site.downMax]).toEqual([["db-2", "db-1"], 1]);
});

test("a rollout lets the new engine lead before it stops the last old node", async () => {
  const site = new Site();
  site.newEngine = "2";
  await site.run();
  expect(site.events).toEqual(["db-2", "db-3", "engine 2", "db-1"]);
});
