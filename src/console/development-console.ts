/**
 * The console that `balsa cluster` serves from its own process, so that it outlives the nodes. It
 * has the failure buttons.
 */

import { once } from "node:events";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { outsideDatabase } from "../model/database-tokens.ts";
import { type Failure, failure } from "../model/errors.ts";
import { ANONYMOUS, type Role } from "../model/users.ts";
import type { Address } from "../rpc/addresses.ts";
import { isAllowedHost } from "../rpc/http/allowed-hosts.ts";
import { isToken } from "../tls/token.ts";
import { type ClientLease, ClientPool, type ConsoleTarget } from "./caller-clients.ts";
import type { ConsoleCaller } from "./console-answer.ts";
import { ConsoleHttp } from "./console-http.ts";
import { ConsoleService, type PlaygroundControls } from "./console-service.ts";
import type { FaultAction, Playground } from "./protocol.ts";
import { LoadRun, NO_LOAD } from "./sample-load.ts";

/** How long a shutdown waits for the sample load to drop its table. */
const CLEAN_UP_MS_MAX = 2_000;
/** How often the remembered tokens are checked again. */
const RECHECK_MS = 1_000;
const NO_TOKEN = failure(
  "UNAUTHENTICATED",
  "this cluster requires a token: create one with balsa user token",
);

/** Injects the faults that the page's buttons request. */
export interface FaultButtons {
  state(): Playground["nodes"];
  act(id: number, action: FaultAction): Promise<void>;
  close(): Promise<void>;
}

export class DevelopmentConsole {
  readonly #server = createServer((request, response) => {
    this.#answer(request, response).catch(() => response.destroy());
  });
  readonly #isSecured: boolean;
  readonly #pool: ClientPool;
  readonly #http: ConsoleHttp;
  readonly #faults: FaultButtons;
  /**
   * The last known user of each token. It lets an administrator restart the nodes when none is left
   * to check the token.
   */
  readonly #callers = new Map<string, ConsoleCaller>();
  /** Forgets revoked tokens while a node can still report them, even if they are not used. */
  readonly #rechecks = setInterval(() => void this.#recheck(), RECHECK_MS).unref();
  #load: LoadRun | null = null;
  /** The most recent start of the load. Starts run one at a time. */
  #starting: Promise<unknown> = Promise.resolve();
  #closed: Promise<void> | null = null;

  /** @param target must not have a certificate, because each caller uses their own token */
  constructor(target: ConsoleTarget, faults: FaultButtons) {
    this.#isSecured = target.tls !== null;
    this.#pool = new ClientPool(target);
    this.#faults = faults;
    const playground: PlaygroundControls = {
      state: () => ({ nodes: faults.state(), load: this.#load?.state ?? NO_LOAD }),
      fault: (node, action) => faults.act(node, action),
      startLoad: (lease) => {
        const started = this.#starting.then(() => this.#startLoad(lease));
        this.#starting = started.catch(() => {});
        return started;
      },
      stopLoad: () => this.#load?.stop(),
    };
    this.#http = new ConsoleHttp(new ConsoleService(this.#pool, { node: null, playground }));
  }

  async listen(address: Address): Promise<void> {
    await once(this.#server.listen(address), "listening");
  }

  get url(): string {
    const { port } = this.#server.address() as AddressInfo;
    return `http://127.0.0.1:${port}/console/`;
  }

  /**
   * Stops serving, ends all faults, and removes the sample load's table if the cluster can still
   * write.
   */
  close(): Promise<void> {
    this.#closed ??= this.#close();
    return this.#closed;
  }

  async #close(): Promise<void> {
    clearInterval(this.#rechecks);
    this.#server.close().closeAllConnections();
    await this.#faults.close();
    const stopped = this.#starting.then(() => {
      this.#load?.stop();
      return this.#load?.ended;
    });
    await Promise.race([stopped, sleep(CLEAN_UP_MS_MAX, null, { ref: false })]);
    await this.#http.close();
  }

  async #answer(request: IncomingMessage, response: ServerResponse): Promise<void> {
    if (!isAllowedHost(request.headers.host, [])) {
      response.writeHead(403).end(`The name in the Host header is not allowed: open ${this.url}\n`);
    } else await this.#http.answer(request, response, () => this.#authenticate(request));
  }

  /** Asks the nodes whose token this is. */
  async #authenticate({
    headers,
    socket,
    url = "",
  }: IncomingMessage): Promise<ConsoleCaller | Failure> {
    const clientAddress = `${socket.remoteAddress}:${socket.remotePort}`;
    if (!this.#isSecured)
      return { user: ANONYMOUS, role: "admin", delegation: null, clientAddress };
    const token = /^Bearer +(\S+) *$/i.exec(headers.authorization ?? "")?.[1];
    if (!isToken(token)) return NO_TOKEN;
    if (!/^\/console\/api\/(fault|load)/.test(url))
      return this.#check(token, this.#callers.has(token) ? "poller" : "verifier");
    // No node checks the token again for a failure button, and the button may stop the last node
    // that can check any token.
    const [caller] = await Promise.all([this.#check(token, "verifier"), this.#recheck()]);
    return caller;
  }

  #recheck(): Promise<unknown> {
    return Promise.allSettled(
      [...this.#callers.keys()].map((token) => this.#check(token, "verifier")),
    );
  }

  /**
   * Only the verifier's responses are remembered, because the poller's may predate a revocation.
   */
  async #check(token: string, through: "poller" | "verifier"): Promise<ConsoleCaller | Failure> {
    const { clients, release } = this.#pool.lease(token);
    try {
      const { nodes } = await clients[through].status();
      const refusals = nodes.flatMap(({ error }) =>
        error?.code === "UNAUTHENTICATED" ? error : [],
      );
      const answers = nodes.flatMap(({ status }) => status ?? []);
      // An isolated node has outdated users, so the majority decides, and the node with the latest
      // data provides the role.
      const [newest] = answers.sort((one, other) => other.appliedIndex - one.appliedIndex);
      const [refusal] = refusals;
      if (refusal !== undefined && refusals.length >= answers.length) {
        this.#callers.delete(token);
        return failure("UNAUTHENTICATED", refusal.message);
      }
      const { user, role, database } = newest?.caller ?? {};
      if (database !== undefined) return outsideDatabase(database);
      if (user !== undefined && through === "verifier")
        this.#callers.set(token, { user, role: role as Role, delegation: token });
      return (
        this.#callers.get(token) ??
        failure("UNAVAILABLE", "no node is responding, so the token cannot be checked")
      );
    } finally {
      release(this.#callers.has(token) ? undefined : 0);
    }
  }

  async #startLoad({ clients, release }: ClientLease): Promise<void> {
    try {
      if (this.#load?.state.running === true) return release();
      await this.#load?.ended;
      this.#load = await LoadRun.start(clients.database());
      void this.#load.ended.then(() => release());
    } catch (error) {
      release();
      throw error;
    }
  }
}
