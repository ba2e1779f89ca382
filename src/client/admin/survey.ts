/** Asks all nodes of a cluster for their status, also those that can be reached only through a load balancer. */

import { type Client, connectivityState, type ServiceError } from "@grpc/grpc-js";
import { BalsaError, toError } from "../../sql/errors.ts";
import { clearTimeout, setTimeout } from "../../std/timers.ts";
import type { ChannelTls } from "../../tls/credentials.ts";
import type { Method } from "../../wire/codec.ts";
import type { MemberStatus } from "../../wire/generated/messages.ts";
import { CLUSTER_METHODS } from "../../wire/generated/methods.ts";
import { fromGrpc, same } from "../../wire/status.ts";
import { callUnary, openChannel } from "../connection/channel.ts";
import type { EndpointStatus } from "./status.ts";

/** How a call reaches a node. */
export interface Route {
  /** HOST:PORT to connect to. */
  readonly endpoint: string;
  /** Id of the node that must answer: any other one relays the call. Absent or `any`: the node at the endpoint. */
  readonly node?: number | "any" | undefined;
}

/** When no node could relay a request, a node has this much longer to answer at its own address. */
const DIRECT_MS = 500;

/** When the only endpoint is silent for this long, it is asked again: a load balancer may have chosen a node that hangs. */
const AGAIN_MS = 500;

const NOTHING = { code: 13, details: "no answer" };

/**
 * Unary calls, each on a new connection unless the endpoint is a node's own address: a load balancer then chooses a node
 * again.
 */
export class NodeCalls {
  readonly #tls: ChannelTls | null;
  readonly #open = new Set<{ cancel(): void }>();
  /** Connections to nodes that have answered at their own address. */
  readonly #kept = new Map<string, Client>();

  constructor(tls: ChannelTls | null) {
    this.#tls = tls;
  }

  /** @throws BalsaError */
  async call<R, T>(route: Route, method: Method<R, T>, request: R, timeoutMs: number): Promise<T> {
    const outcome = method.path === CLUSTER_METHODS.status.path ? "not-applied" : "unknown";
    const encoded = method.request.encode(request);
    const { endpoint } = route;
    const kept = this.#kept.get(endpoint);
    const isReady = kept?.getChannel().getConnectivityState(false) === connectivityState.READY;
    const client = isReady ? kept : openChannel(endpoint, this.#tls, { "grpc.enable_channelz": 0 });
    let keeps = false;
    try {
      const bytes = await new Promise<Buffer>((resolve, reject) => {
        const done = (error: ServiceError | null, answer?: Buffer) => {
          this.#open.delete(pending);
          if (error === null && answer !== undefined) resolve(answer);
          else reject(toError(fromGrpc(error ?? NOTHING, outcome)));
        };
        const call = { path: method.path, request: encoded, timeoutMs, node: route.node };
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

  async status(route: Route, timeoutMs: number): Promise<EndpointStatus> {
    const { endpoint } = route;
    try {
      const status = await this.call(route, CLUSTER_METHODS.status, {}, timeoutMs);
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

export interface Survey {
  readonly endpoints: readonly string[];
  /** Further addresses at which nodes were seen before. */
  readonly known: Iterable<string>;
  /** Whether to ask the members that the answers name. */
  readonly discover: boolean;
  /** Never rejects. */
  ask(route: Route): Promise<EndpointStatus>;
}

/** Returns the answers of the endpoints in their order, then those of the other nodes. */
export async function survey({
  endpoints,
  known,
  discover,
  ask,
}: Survey): Promise<EndpointStatus[]> {
  const direct = new Map<string, Promise<EndpointStatus>>();
  const askAt = (endpoint: string) => {
    const answer = direct.get(endpoint) ?? ask({ endpoint });
    direct.set(endpoint, answer);
    return answer;
  };
  const [only] = endpoints;
  if (discover && only !== undefined && endpoints.length === 1)
    direct.set(only, askTwice(only, ask));
  for (const address of [...endpoints, ...known]) void askAt(address);
  const answers = await Promise.all([...new Set(endpoints)].map(askAt));
  if (!discover) return answers;
  // The address of a load balancer is not that of the node that answers there.
  const balancer = answers.find(({ endpoint, status }) => status && status.address !== endpoint);
  const isNew = (address: string) => !answers.some(({ endpoint }) => endpoint === address);
  for (;;) {
    const members = answers.flatMap(({ status }) => status?.members ?? []);
    const byAddress = new Map(members.map((member) => [member.address, member]));
    byAddress.delete("");
    const asked =
      balancer === undefined
        ? [...new Set([...direct.keys(), ...byAddress.keys()])].filter(isNew).map(askAt)
        : [...byAddress.values()]
            .filter(({ id, address }) => isNew(address) && !answers.some(isOf(id)))
            .map((member) => askBehind(balancer, member, askAt(member.address), ask));
    if (asked.length === 0) return answers;
    answers.push(...(await Promise.all(asked)));
  }
}

async function askTwice(endpoint: string, ask: Survey["ask"]): Promise<EndpointStatus> {
  let timer: NodeJS.Timeout | undefined;
  const second = new Promise<EndpointStatus>((resolve) => {
    const take = (answer: EndpointStatus) => answer.status !== null && resolve(answer);
    timer = setTimeout(() => void ask({ endpoint, node: "any" }).then(take), AGAIN_MS);
  });
  const answer = await Promise.race([ask({ endpoint }), second]);
  clearTimeout(timer);
  return answer;
}

/** Takes the member's first answer. Two requests go through the balancer, because one may reach a node that is cut off. */
async function askBehind(
  balancer: EndpointStatus,
  { id, address }: MemberStatus,
  direct: Promise<EndpointStatus>,
  ask: Survey["ask"],
): Promise<EndpointStatus> {
  const via = balancer.endpoint;
  const relay = async () => ({
    ...(await ask({ endpoint: via, node: id })),
    endpoint: address,
    via,
  });
  const relayed = [relay(), relay()] as const;
  const clusters = ["", balancer.status?.clusterId];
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

/** The route to a member, by the answers of a survey. */
export function routeTo(
  answers: readonly EndpointStatus[],
  { id, address }: Pick<MemberStatus, "id" | "address">,
): Route {
  const answer = answers.find(isOf(id)) ?? answers.find(({ endpoint }) => endpoint === address);
  return { endpoint: answer?.via ?? answer?.endpoint ?? address, node: id };
}
