/**
 * Queries the status of all nodes in a cluster, including nodes that are reachable only through a
 * load balancer.
 */

import { type Client, connectivityState, type ServiceError } from "@grpc/grpc-js";
import { BalsaError, toError } from "../../model/errors.ts";
import { SLOW_LOOKUP } from "../../std/host-lookup.ts";
import { clearTimeout, performance, setTimeout } from "../../std/timers.ts";
import type { ChannelTls } from "../../tls/credentials.ts";
import type { Method } from "../../wire/codec.ts";
import type { MemberStatus, StatusRequest } from "../../wire/generated/messages.ts";
import { CLUSTER_METHODS } from "../../wire/generated/methods.ts";
import { fromGrpc, NODE_KEY, same } from "../../wire/status.ts";
import { callUnary, openChannel } from "../connection/channel.ts";
import type { EndpointStatus } from "./status.ts";

/** How a call reaches a node. */
export interface NodeRoute {
  /** HOST:PORT to connect to. */
  readonly endpoint: string;
  /**
   * ID of the node that must respond; any other node relays the call. If absent or `any`, the node
   * at the endpoint responds.
   */
  readonly node?: number | "any" | undefined;
  /**
   * ID of the target cluster. Nodes of other clusters reject the call. If absent, any cluster is
   * accepted.
   */
  readonly cluster?: string | undefined;
}

/**
 * Extra time allowed for a direct response from a node when no other node could relay the request.
 */
const DIRECT_MS = 500;

/**
 * If the only endpoint is silent for this long, it is queried again, because a load balancer may
 * have chosen a hung node.
 */
const HEDGE_AFTER_MS = 500;

/**
 * Maximum attempts for a call that could not be relayed. A load balancer may choose a different
 * node next time.
 */
const ATTEMPTS_MAX = 5;

const NOTHING = { code: 13, details: "no response" };

/**
 * Makes unary calls. Unless the endpoint is a node's own address, each call uses a new connection
 * so that a load balancer can choose a different node.
 */
export class NodeCalls {
  readonly #tls: ChannelTls | null;
  readonly #open = new Set<{ cancel(): void }>();
  /** Connections to nodes that have responded at their own address. */
  readonly #kept = new Map<string, Client>();

  constructor(tls: ChannelTls | null) {
    this.#tls = tls;
  }

  /** @throws BalsaError */
  async call<R, T>(
    route: NodeRoute,
    method: Method<R, T>,
    request: R,
    timeoutMs: number,
  ): Promise<T> {
    const outcome = method.path === CLUSTER_METHODS.status.path ? "not-applied" : "unknown";
    const encoded = method.request.encode(request);
    const { endpoint, node, cluster } = route;
    const kept = this.#kept.get(endpoint);
    const isReady = kept?.getChannel().getConnectivityState(false) === connectivityState.READY;
    const client = isReady ? kept : openChannel(endpoint, this.#tls);
    let keeps = false;
    try {
      const bytes = await new Promise<Buffer>((resolve, reject) => {
        const done = (error: ServiceError | null, answer?: Buffer) => {
          this.#open.delete(pending);
          if (error === null && answer !== undefined) resolve(answer);
          else reject(toError(fromGrpc(error ?? NOTHING, outcome)));
        };
        const call = { path: method.path, request: encoded, timeoutMs, node, cluster };
        const pending = callUnary(client, call, same, done);
        this.#open.add(pending);
      });
      const response = method.response.decode(bytes);
      const isOwnStatus = method.path === CLUSTER_METHODS.status.path && route.node === undefined;
      keeps = isReady || (isOwnStatus && Reflect.get(Object(response), "address") === endpoint);
      return response;
    } finally {
      const before = this.#kept.get(endpoint);
      if (!keeps) {
        client.close();
        if (before === client) this.#kept.delete(endpoint);
      } else if (!isReady) {
        before?.close();
        this.#kept.set(endpoint, client);
      }
    }
  }

  async status(
    route: NodeRoute,
    timeoutMs: number,
    request: StatusRequest = {},
  ): Promise<EndpointStatus> {
    const { endpoint } = route;
    try {
      const status = await this.call(route, CLUSTER_METHODS.status, request, timeoutMs);
      return { endpoint, status, error: null };
    } catch (error) {
      if (!(error instanceof BalsaError)) throw error;
      return { endpoint, status: null, error };
    }
  }

  /** Cancels the pending calls, and closes the connections. */
  close(): void {
    for (const call of this.#open) call.cancel();
    for (const client of this.#kept.values()) client.close();
    this.#kept.clear();
  }
}

/** Retries a call if the node that a load balancer chose could neither serve nor relay it. */
export async function untilRelayed<T>(call: () => Promise<T>): Promise<T> {
  for (let attempt = 1; ; attempt += 1) {
    try {
      return await call();
    } catch (error) {
      if (!isNotRelayed(error) || attempt === ATTEMPTS_MAX) throw error;
    }
  }
}

function isNotRelayed(error: unknown): boolean {
  return error instanceof BalsaError && error.facts["relay"] !== undefined;
}

/**
 * Remembers the clusters behind each load balancer, because a single survey may only reach one of
 * them.
 */
export class Pools {
  /** Node addresses, keyed by endpoint and cluster ID. */
  readonly #seen = new Map<string, Map<string, string>>();

  note({ endpoint, status, error }: EndpointStatus): void {
    const cluster = status?.clusterId ?? error?.facts["cluster"];
    const address = status?.address ?? error?.facts["address"];
    if (cluster === undefined || address === undefined || address === endpoint) return;
    const clusters = this.#seen.get(endpoint) ?? new Map<string, string>();
    if (clusters.size < 2) this.#seen.set(endpoint, clusters.set(cluster, address));
  }

  /** Returns an error for each of the given endpoints that has routed to two clusters. */
  conflicts(endpoints: readonly string[]): EndpointStatus[] {
    return [...this.#seen].flatMap(([endpoint, clusters]) => {
      if (clusters.size < 2 || !endpoints.includes(endpoint)) return [];
      const both = [...clusters].map(([id, address]) => `${id} at ${address}`).join(" and ");
      const fix = "keep only one cluster's nodes in the load balancer, and restart this client";
      const message = `${endpoint} routes to two clusters, ${both}: ${fix}`;
      const error = new BalsaError("WRONG_CLUSTER", message, { facts: { endpoint } });
      return { endpoint, status: null, error };
    });
  }
}

export interface Survey {
  readonly endpoints: readonly string[];
  /** Additional addresses at which nodes were seen before. */
  readonly known: Iterable<string>;
  /** The clusters that earlier surveys found behind each load balancer. */
  readonly pools: Pools;
  /** Whether to also query the members listed in the responses. */
  readonly discover: boolean;
  /** Maximum time to keep asking while DNS is slow, in milliseconds. */
  readonly deadlineMs: number;
  /** Never rejects. */
  ask(route: NodeRoute): Promise<EndpointStatus>;
}

/**
 * Returns the endpoints' responses in order, followed by those of the other nodes and the conflicts
 * found by `pools`.
 */
export async function survey(options: Survey): Promise<EndpointStatus[]> {
  const { endpoints, pools } = options;
  const ask = async (route: NodeRoute) => {
    const answer = await options.ask(route);
    pools.note(answer);
    return answer;
  };
  const startMs = performance.now();
  let answers = await askAll({ ...options, ask });
  // Wait for DNS only if no node responds without it, because the name of a dead node may never
  // resolve.
  if (answers.every(({ status }) => status === null)) {
    const roundMs = performance.now() - startMs;
    const lastStartMs = startMs + options.deadlineMs - roundMs;
    while (answers.some(awaitsDns) && performance.now() < lastStartMs) {
      answers = await askAll({ ...options, ask });
    }
  }
  return [...answers, ...pools.conflicts(endpoints)];
}

function awaitsDns({ error }: EndpointStatus): boolean {
  return error?.message.includes(SLOW_LOOKUP) === true;
}

async function askAll({ endpoints, known, discover, ask }: Survey): Promise<EndpointStatus[]> {
  const direct = new Map<string, Promise<EndpointStatus>>();
  const askAt = (endpoint: string) => {
    const answer = direct.get(endpoint) ?? ask({ endpoint });
    direct.set(endpoint, answer);
    return answer;
  };
  for (const endpoint of discover ? new Set(endpoints) : []) {
    const first = endpoints.length === 1 ? askTwice(endpoint, ask) : ask({ endpoint });
    direct.set(endpoint, askPastOutsiders(first, { endpoint, node: "any" }, ask));
  }
  for (const address of [...endpoints, ...known]) void askAt(address);
  const answers = await Promise.all([...new Set(endpoints)].map(askAt));
  if (!discover) return answers;
  // A load balancer's address differs from the address of the node that responds through it.
  const balancer = answers.find(({ endpoint, status }) => status && status.address !== endpoint);
  const isNew = (address: string) => !answers.some(({ endpoint }) => endpoint === address);
  for (;;) {
    const members = answers.flatMap(({ status }) => status?.members ?? []);
    const ids = new Map(members.flatMap(({ id, address }) => (address ? [[address, id]] : [])));
    const asked =
      balancer === undefined
        ? [...new Set([...direct.keys(), ...ids.keys()])].filter(isNew).map(askAt)
        : [...ids]
            .filter(([address, id]) => isNew(address) && !answers.some(isOf(id)))
            .map(([address, id]) => askBehind(balancer, { id, address }, askAt(address), ask));
    if (asked.length === 0) return answers;
    answers.push(...(await Promise.all(asked)));
  }
}

/**
 * Whether a load balancer chose a node that cannot report on the cluster, such as a blank or
 * removed node.
 */
function isOutsider({ endpoint, status, error }: EndpointStatus, { node }: NodeRoute): boolean {
  if (status === null) return isNotRelayed(error) && error.facts["address"] !== endpoint;
  if (status.address === endpoint || status.id === node) return false;
  return status.clusterId === undefined || status.unavailableReason !== undefined;
}

async function askPastOutsiders(
  first: Promise<EndpointStatus>,
  route: NodeRoute,
  ask: Survey["ask"],
): Promise<EndpointStatus> {
  let answer = await first;
  for (let attempt = 1; attempt < ATTEMPTS_MAX && isOutsider(answer, route); attempt += 1) {
    const next = await ask(route);
    if (next.status === null && !isOutsider(next, route)) return answer;
    if (next.status !== null || answer.status === null) answer = next;
  }
  return answer;
}

async function askTwice(endpoint: string, ask: Survey["ask"]): Promise<EndpointStatus> {
  let timer: NodeJS.Timeout | undefined;
  const second = new Promise<EndpointStatus>((resolve) => {
    const take = (answer: EndpointStatus) => answer.status !== null && resolve(answer);
    timer = setTimeout(() => void ask({ endpoint, node: "any" }).then(take), HEDGE_AFTER_MS);
  });
  const answer = await Promise.race([ask({ endpoint }), second]);
  clearTimeout(timer);
  return answer;
}

/**
 * Returns the member's first response. Sends two requests through the load balancer, in case one
 * reaches a partitioned node.
 */
async function askBehind(
  balancer: EndpointStatus,
  { id, address }: { readonly id: number; readonly address: string },
  direct: Promise<EndpointStatus>,
  ask: Survey["ask"],
): Promise<EndpointStatus> {
  const via = balancer.endpoint;
  const route = { endpoint: via, node: id, cluster: balancer.status?.clusterId };
  const relay = async (): Promise<EndpointStatus> => {
    const answer = { ...(await askPastOutsiders(ask(route), route, ask)), endpoint: address, via };
    if (answer.status === null || answer.status.id === id) return answer;
    const message = `node ${answer.status.id} responded instead at ${via}: the header ${NODE_KEY} must reach the nodes`;
    return { ...answer, status: null, error: new BalsaError("UNAVAILABLE", message) };
  };
  const relayed = [relay(), relay()] as const;
  const clusters = [undefined, route.cluster];
  let timer: NodeJS.Timeout | undefined;
  const answer = await new Promise<EndpointStatus>((resolve) => {
    const take = (one: EndpointStatus) => {
      if (one.status?.id === id && clusters.includes(one.status.clusterId)) resolve(one);
    };
    for (const one of [direct, ...relayed]) void one.then(take);
    void Promise.all(relayed).then(([failed]) => {
      timer = setTimeout(() => resolve(failed), DIRECT_MS).unref();
      void direct.then((one) => resolve(one.status === null ? failed : one));
    });
  });
  clearTimeout(timer);
  return answer;
}

function isOf(id: number): (answer: EndpointStatus) => boolean {
  return ({ status }) => status?.id === id;
}

/** Returns the route to a member, based on survey responses that `ofOneCluster` has checked. */
export function routeTo(
  answers: readonly EndpointStatus[],
  { id, address }: Pick<MemberStatus, "id" | "address">,
): NodeRoute {
  const answer = answers.find(isOf(id)) ?? answers.find(({ endpoint }) => endpoint === address);
  const cluster = answers.find(({ status }) => status?.clusterId)?.status?.clusterId;
  // If the member's address is unknown, another node may be able to relay the call.
  const fallback = address ?? (answers[0] as EndpointStatus).endpoint;
  return { endpoint: answer?.via ?? answer?.endpoint ?? fallback, node: id, cluster };
}
