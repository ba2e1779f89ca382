/** Administers a cluster: status, members, leadership. Finds the leader automatically. */

import { BalsaError } from "../../model/errors.ts";
import type { Setting } from "../../model/settings.ts";
import { FIRST_ADMIN, type Role, tokenSetting, userSetting } from "../../model/users.ts";
import { performance, sleep } from "../../std/timers.ts";
import { createToken, hashToken } from "../../tls/token.ts";
import type { Method } from "../../wire/codec.ts";
import type {
  Activity,
  MemberStatus,
  MemberStep,
  SlowStatement,
  UserToken,
} from "../../wire/generated/messages.ts";
import { CLUSTER_METHODS } from "../../wire/generated/methods.ts";
import { MEMBER_STEP_KIND_VALUES } from "../../wire/generated/tags.ts";
import { HOPELESS } from "../connection/retry.ts";
import { type ConnectOptions, resolveConnectOptions } from "../options.ts";
import { type ConnectTarget, toConnectOptions } from "../url.ts";
import {
  type ClusterStatus,
  type EndpointStatus,
  type NodeStatus,
  ofOneCluster,
  summarize,
} from "./status.ts";
import { NodeCalls, type NodeRoute, Pools, routeTo, survey, untilRelayed } from "./survey.ts";

/** A change of the members; several steps take effect together. */
export interface MemberChange {
  readonly steps: readonly {
    /**
     * `add`: as a learner, which becomes a voter when it has caught up, unless `learner` is set. `promote`: makes a
     * learner that has caught up a voter. `remove`: removes a voter or learner, also the leader.
     */
    readonly kind: "add" | "promote" | "remove";
    readonly id: number;
    /** HOST:PORT at which peers and clients reach it; of `add`. */
    readonly address?: string | undefined;
    readonly learner?: boolean | undefined;
  }[];
  /** Refused unless `configurationIndex` of the status is still this. */
  readonly expected?: number | undefined;
}

const STEP_KINDS = MEMBER_STEP_KIND_VALUES.filter((kind) => kind !== null);
/** Added to a call's timeout, because the node's own error has more detail. */
const ANSWER_MS = 500;
/** Pause between two searches for the leader. */
const PAUSE_MS = 100;
/** Timeout of one node's status. */
const STATUS_MS_MAX = 2_000;
/** The same before a call that one certain node must answer. */
const BUSY_MS_MAX = 10_000;

/** A user of the cluster. */
export interface UserStatus {
  readonly name: string;
  readonly role: Role;
  readonly tokens: readonly UserToken[];
}

/** The statements and transactions that the nodes are processing. */
export interface ClusterActivity {
  /** At most 200 of each node. Those that block others come first, then the oldest. */
  readonly requests: readonly Activity[];
  /** The number of further requests. */
  readonly omitted: number;
  /** Members that did not answer, so that their requests are not listed. */
  readonly missing: readonly { readonly node: number; readonly error: BalsaError }[];
}

export class ClusterAdmin {
  readonly #endpoints: readonly string[];
  readonly #deadlineMs: number;
  readonly #calls: NodeCalls;
  /** Members that some node named, because the given endpoints may leave the cluster. */
  readonly #learnt = new Set<string>();
  readonly #pools = new Pools();

  /** Connects on the first call. Takes the arguments of `connect`. @throws BalsaError INVALID_ARGUMENT as `connect` */
  constructor(target: ConnectTarget, options?: ConnectOptions) {
    const { client, call } = resolveConnectOptions(toConnectOptions(target, options));
    this.#endpoints = client.endpoints;
    this.#deadlineMs = call.deadlineMs;
    this.#calls = new NodeCalls(client.tls);
  }

  /** The status of every known node. Never fails: a node that does not respond is listed with the error. */
  status(): Promise<ClusterStatus> {
    return this.#statusWithin(Math.min(this.#deadlineMs, STATUS_MS_MAX));
  }

  async #statusWithin(timeoutMs: number): Promise<ClusterStatus> {
    const endpoints = this.#endpoints;
    const ask = (route: NodeRoute) => this.#calls.status(route, timeoutMs);
    const [known, pools] = [this.#learnt, this.#pools];
    const answers = await survey({ endpoints, known, pools, discover: true, ask });
    const named = answers.flatMap(({ status }) => status?.members ?? []);
    for (const { address } of named) if (address !== "") this.#learnt.add(address);
    return summarize(answers, endpoints);
  }

  /** The leader's own view of the cluster. @throws BalsaError NO_LEADER, UNAVAILABLE */
  async leader(): Promise<NodeStatus> {
    return (await this.#findLeader()).status;
  }

  async #findLeader(): Promise<{ readonly status: NodeStatus; readonly route: NodeRoute }> {
    const deadline = performance.now() + this.#deadlineMs;
    for (;;) {
      const nodes = ofOneCluster((await this.status()).nodes, this.#endpoints);
      const { leader } = summarize(nodes, this.#endpoints);
      const found = nodes.find(
        ({ status }) => status?.role === "leader" && status.id === leader?.id,
      );
      if (found?.status != null)
        return { status: found.status, route: routeTo(nodes, found.status) };
      const [first] = nodes;
      const isHopeless = nodes.every(({ error }) => error !== null && HOPELESS.has(error.code));
      if (first?.error != null && isHopeless) {
        throw new BalsaError(first.error.code, `${first.endpoint}: ${first.error.message}`);
      }
      if (performance.now() + PAUSE_MS >= deadline) throw noLeader(nodes);
      await sleep(PAUSE_MS);
    }
  }

  /**
   * Resolves with the new configuration's index when the change is complete. @throws BalsaError REFUSED with the
   * reason, DEADLINE_EXCEEDED, LEADERSHIP_LOST; `outcome` says whether the change was applied
   */
  async changeMembers({ steps, expected }: MemberChange): Promise<number> {
    const wire: MemberStep[] = steps.map(({ kind, id, address = "", learner = false }) => {
      if (!STEP_KINDS.includes(kind)) {
        throw new BalsaError("INVALID_ARGUMENT", `"${kind}" is no step: ${STEP_KINDS.join(", ")}`);
      }
      return { kind, id, address, learner };
    });
    const request = { steps: wire, expected };
    return (await this.#ask(CLUSTER_METHODS.changeMembers, request)).configurationIndex;
  }

  /** Resolves with the id of the node that leads now. `to` 0: the follower that is furthest. @throws BalsaError */
  async transferLeadership(to = 0): Promise<number> {
    return (await this.#ask(CLUSTER_METHODS.transferLeadership, { to })).leader;
  }

  /**
   * Sets the cluster's engine version, from which on only nodes of that version lead. `version` empty: the one that voters run
   * and the cluster does not. Refused, with a list, unless every voter runs it; with `majority`, a majority.
   * @throws BalsaError REFUSED, DEADLINE_EXCEEDED
   */
  async upgrade(
    options: {
      readonly version?: string | undefined;
      readonly majority?: boolean | undefined;
    } = {},
  ): Promise<{ readonly version: string; readonly before: string }> {
    const { version = "", majority = false } = options;
    return this.#ask(CLUSTER_METHODS.upgradeEngine, { version, majority });
  }

  /**
   * Sets a switch of SQLite's, `foreign_keys` or `recursive_triggers`, for the whole cluster. Resolves when it is in force.
   * @throws BalsaError REFUSED, DEADLINE_EXCEEDED
   */
  async set(name: string, value: "on" | "off"): Promise<void> {
    await this.#set({ name, value });
  }

  /** All users with their tokens, sorted by name. @throws BalsaError */
  async users(): Promise<readonly UserStatus[]> {
    const { users, tokens } = await this.#ask(CLUSTER_METHODS.users, {});
    const listed = [{ name: FIRST_ADMIN, role: "admin" }, ...users].map(({ name, role }) => ({
      name,
      role: role as Role,
      tokens: tokens.filter(({ user }) => user === name),
    }));
    return listed.sort((one, other) => (one.name < other.name ? -1 : 1));
  }

  /** Adds a user, or changes the role of one. @throws BalsaError REFUSED with the reason */
  async addUser(name: string, role: Role): Promise<void> {
    await this.#set(userSetting(name, role));
  }

  /** Removes a user and its tokens, and ends its connections. The user `admin` only loses its tokens. @throws BalsaError */
  async removeUser(name: string): Promise<void> {
    await this.#set(userSetting(name, null));
  }

  /**
   * Creates an API token of a user. The cluster stores only its hash, so it cannot be shown again.
   * @param expires default: never. @throws BalsaError REFUSED if there is no such user
   */
  async addToken(user: string, expires?: Date): Promise<string> {
    const token = createToken();
    await this.#set(tokenSetting(hashToken(token), { user, expiresMs: expires?.getTime() ?? 0 }));
    return token;
  }

  /** @param sha256 as `users` lists it. @throws BalsaError */
  async removeToken(sha256: string): Promise<void> {
    await this.#set(tokenSetting(sha256, null));
  }

  async #set({ name, value }: Setting): Promise<void> {
    await this.#ask(CLUSTER_METHODS.setSetting, { name, value });
  }

  /**
   * Has the node with this id return the free space of its database to the disk. Resolves when that is done; `deadlineMs`
   * bounds all of it. @throws BalsaError REFUSED by a leader, and by a node that is alone
   */
  async vacuum(id: number): Promise<{ readonly before: number; readonly after: number }> {
    return this.#call(await this.#routeTo(id), CLUSTER_METHODS.vacuum, {}, this.#deadlineMs);
  }

  /** The slowest statements of the node with this id since its start, without their values. @throws BalsaError */
  async slowStatements(id: number): Promise<readonly SlowStatement[]> {
    const timeoutMs = Math.min(this.#deadlineMs, STATUS_MS_MAX);
    const route = await this.#routeTo(id);
    return (await this.#call(route, CLUSTER_METHODS.slowStatements, {}, timeoutMs)).statements;
  }

  /**
   * Lists the running statements and open transactions of all nodes, without their values. Needs no leader.
   * Only administrators see user, client and SQL of other users' requests.
   *
   * @example
   * const { requests } = await admin.activity();
   * const blocker = requests.find(({ kind, blocks }) => kind === "transaction" && blocks > 0);
   * if (blocker !== undefined) await admin.cancel(blocker.id);
   * @throws BalsaError UNAVAILABLE if no node answers, WRONG_CLUSTER, UNAUTHENTICATED
   */
  async activity(): Promise<ClusterActivity> {
    const requests: Activity[] = [];
    const missing: { node: number; error: BalsaError }[] = [];
    let omitted = 0;
    const ask = async ([node, route]: [number, NodeRoute | string]) => {
      try {
        if (typeof route === "string") throw silentNode(node);
        const answer = await this.#call(route, CLUSTER_METHODS.activity, {}, this.#deadlineMs);
        requests.push(...answer.requests);
        omitted += answer.omitted;
      } catch (error) {
        if (!(error instanceof BalsaError)) throw error;
        missing.push({ node, error });
      }
    };
    await Promise.all([...(await this.#routesById())].map(ask));
    requests.sort((one, other) => other.blocks - one.blocks || other.ageMs - one.ageMs);
    return { requests, omitted, missing: missing.sort((one, other) => one.node - other.node) };
  }

  /**
   * Ends a request that `activity` lists. Nothing of it takes effect; its client gets CANCELLED, and does not retry.
   * Resolves with its kind and its client's HOST:PORT. Only administrators may cancel the requests of other users.
   *
   * @example
   * await admin.cancel("1-mjn4x0c2-7");
   * @throws BalsaError REFUSED if it has ended or is being committed, PERMISSION_DENIED, INVALID_ARGUMENT, UNAVAILABLE
   */
  async cancel(id: string): Promise<Pick<Activity, "kind" | "client">> {
    const node = Number(/^(\d+)-[0-9a-z]+-\d+$/.exec(id)?.[1]);
    if (Number.isNaN(node)) {
      const message = `"${id}" is not the id of a request, such as 1-mjn4x0c2-7; see balsa activity`;
      throw new BalsaError("INVALID_ARGUMENT", message);
    }
    const route = (await this.#routesById()).get(node);
    if (typeof route === "string") throw silentNode(node);
    if (route === undefined) {
      throw new BalsaError("REFUSED", `no request has this id: the cluster has no node ${node}`);
    }
    return this.#call(route, CLUSTER_METHODS.cancelActivity, { id }, this.#deadlineMs);
  }

  /** @throws BalsaError REFUSED if it is no member, UNAVAILABLE if it does not answer */
  async #routeTo(id: number): Promise<NodeRoute> {
    const route = (await this.#routesById(Math.min(this.#deadlineMs, BUSY_MS_MAX))).get(id);
    if (typeof route === "string") throw new BalsaError("UNAVAILABLE", route);
    if (route === undefined) throw new BalsaError("REFUSED", `the cluster has no node ${id}`);
    return route;
  }

  /** The route to each member, or why it does not answer. @throws BalsaError if none answers */
  async #routesById(timeoutMs = this.#deadlineMs): Promise<Map<number, NodeRoute | string>> {
    // An overloaded node is slow to answer, and its requests are those of interest.
    const status = await this.#statusWithin(timeoutMs);
    const nodes = ofOneCluster(status.nodes, this.#endpoints);
    const answers = nodes.flatMap(({ status }) => status ?? []);
    const [newest] = answers.sort(
      (one, other) => other.configurationIndex - one.configurationIndex,
    );
    if (newest === undefined) {
      const hopeless = nodes.find(({ error }) => error !== null && HOPELESS.has(error.code));
      throw hopeless?.error ?? noLeader(nodes);
    }
    const routeOf = (member: MemberStatus) => {
      if (answers.some(({ id }) => id === member.id)) return routeTo(nodes, member);
      const silence = nodes.find(({ endpoint }) => endpoint === member.address);
      return silence?.error?.message ?? `node ${member.id} does not answer`;
    };
    return new Map(newest.members.map((member) => [member.id, routeOf(member)]));
  }

  /** Cancels the pending calls. */
  close(): void {
    this.#calls.close();
  }

  /** Calls a method of the leader, and searches for it again if it has changed. */
  async #ask<R, T>(method: Method<R, T>, fields: Omit<R, "timeoutMs">): Promise<T> {
    const deadline = performance.now() + this.#deadlineMs;
    for (;;) {
      const { route } = await this.#findLeader();
      const leftMs = deadline - performance.now();
      try {
        const request = { ...fields, timeoutMs: Math.max(1, leftMs) } as R;
        return await this.#call(route, method, request, leftMs + ANSWER_MS);
      } catch (error) {
        const isElsewhere =
          error instanceof BalsaError &&
          (error.code === "NOT_LEADER" || error.code === "NO_LEADER");
        if (!isElsewhere || performance.now() + PAUSE_MS >= deadline) throw error;
        await sleep(PAUSE_MS);
      }
    }
  }

  async #call<R, T>(
    route: NodeRoute,
    method: Method<R, T>,
    request: R,
    timeoutMs: number,
  ): Promise<T> {
    try {
      return await untilRelayed(() => this.#calls.call(route, method, request, timeoutMs));
    } catch (error) {
      if (error instanceof BalsaError) this.#pools.note({ ...route, status: null, error });
      throw error;
    }
  }
}

function silentNode(id: number): BalsaError {
  return new BalsaError("UNAVAILABLE", `node ${id} does not answer; see balsa status`);
}

function noLeader(nodes: readonly EndpointStatus[]): BalsaError {
  const answers = nodes.filter(({ status }) => status !== null);
  if (answers.length > 0) {
    const roles = answers.map(({ status }) => `node ${status?.id} is ${status?.role}`);
    return new BalsaError("NO_LEADER", `no leader was found: ${roles.join(", ")}`);
  }
  const endpoints = nodes.map(({ endpoint }) => endpoint).join(", ");
  return new BalsaError("UNAVAILABLE", `no node answers at ${endpoints}`);
}
