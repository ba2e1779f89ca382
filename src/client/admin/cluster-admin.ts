/** Administers a cluster's status, membership and leadership. Finds the leader automatically. */

import { traceCallers } from "../../model/caller-stack.ts";
import {
  type DatabaseRole,
  type DatabaseToken,
  databaseUser,
} from "../../model/database-tokens.ts";
import { checkDatabaseName, databaseNameOf, isMain } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import { type Setting, settingNameIn } from "../../model/settings.ts";
import { STATEMENT_ORDERS } from "../../model/statement-columns.ts";
import {
  databaseTokenSetting,
  groupTokens,
  type Role,
  tokenSetting,
  userSetting,
} from "../../model/users.ts";
import { performance, sleep } from "../../std/timers.ts";
import { createToken, hashToken } from "../../tls/token.ts";
import type { Method } from "../../wire/codec.ts";
import type {
  Activity,
  ArchiveRangesResponse,
  BeginCheckRequest,
  BeginCheckResponse,
  CheckResultResponse,
  MemberStatus,
  MemberStep,
  SearchArchiveRequest,
  SearchArchiveResponse,
  UserToken,
} from "../../wire/generated/messages.ts";
import { CLUSTER_METHODS } from "../../wire/generated/methods.ts";
import { MEMBER_STEP_KIND_VALUES } from "../../wire/generated/tags.ts";
import { FATAL_CODES } from "../call/retry.ts";
import { type ConnectOptions, resolveConnectOptions } from "../options/options.ts";
import { type ConnectTarget, toConnectOptions } from "../options/url.ts";
import {
  type ClusterStatements,
  type StatementsOptions,
  sumNodes,
} from "./statement-statistics.ts";
import {
  type ClusterStatus,
  type EndpointStatus,
  type NodeStatus,
  ofOneCluster,
  summarize,
} from "./status.ts";
import { NodeCalls, type NodeRoute, Pools, routeTo, survey, untilRelayed } from "./survey.ts";

/** A membership change. All of its steps take effect together. */
export interface MemberChange {
  readonly steps: readonly {
    /**
     * `add` adds a learner, which becomes a voter once it has caught up unless `learner` is set.
     * `promote` turns a learner that has caught up into a voter. `remove` removes a voter or
     * learner, even the leader.
     */
    readonly kind: "add" | "promote" | "remove";
    readonly id: number;
    /** For `add`, the HOST:PORT at which peers and clients reach the node. */
    readonly address?: string | undefined;
    readonly learner?: boolean | undefined;
  }[];
  /**
   * If set, the change is rejected unless the cluster's `configurationIndex` still has this value.
   */
  readonly expected?: number | undefined;
  /**
   * Adds nodes without waiting for them to respond. Each joins once it is started with an empty
   * directory and with the members in `--peers`. Default false.
   */
  readonly beforeStart?: boolean | undefined;
}

const STEP_KINDS = MEMBER_STEP_KIND_VALUES.filter((kind) => kind !== null);
/** Grace period added to a call's timeout, so that the node's more detailed error arrives first. */
const ANSWER_MS = 500;
/** Delay between attempts to find the leader. */
const PAUSE_MS = 100;
const VOUCH_PAUSE_MS = 500;
/** Timeout for a node's status request. */
const STATUS_MS_MAX = 2_000;
/** Timeout for the status requests that precede a call to a specific node, which may be busy. */
const BUSY_MS_MAX = 10_000;

/** A user of the cluster. */
export interface UserStatus {
  readonly name: string;
  readonly role: Role;
  readonly tokens: readonly UserToken[];
}

/** The statements and transactions that the nodes are processing. */
export interface ClusterActivity {
  /**
   * At most 200 requests per node. Requests that block others come first, followed by the oldest.
   */
  readonly requests: readonly Activity[];
  /** The number of requests left out because of that limit. */
  readonly omitted: number;
  /** Members that did not respond and whose requests are therefore not listed. */
  readonly missing: readonly { readonly node: number; readonly error: BalsaError }[];
}

/**
 * A client for administering a cluster's members, leadership, users and settings. It finds the
 * leader automatically.
 *
 * Any call other than `status` can fail with UNAVAILABLE if no node responds, or with
 * UNAUTHENTICATED or PERMISSION_DENIED. Calls to the leader can also fail with NO_LEADER.
 * `deadlineMs` defaults to 10,000.
 *
 * @example
 * const admin = new ClusterAdmin(process.env.DATABASE_URL, { deadlineMs: 60_000 });
 * await admin.transferLeadership(2);
 * admin.close();
 */
export class ClusterAdmin {
  readonly #endpoints: readonly string[];
  readonly #deadlineMs: number;
  readonly #database: string;
  #calls: NodeCalls;
  /**
   * Addresses of discovered members. They are kept because the configured endpoints may leave the
   * cluster.
   */
  readonly #learnt = new Set<string>();
  readonly #pools = new Pools();

  /**
   * Accepts the same arguments as `connect`, and connects on the first call.
   *
   * @throws BalsaError INVALID_ARGUMENT if the URL or an option is invalid
   */
  constructor(target: ConnectTarget, options?: ConnectOptions) {
    const { client, call } = resolveConnectOptions(toConnectOptions(target, options));
    this.#endpoints = client.endpoints;
    this.#deadlineMs = call.deadlineMs;
    this.#database = databaseNameOf(call);
    this.#calls = new NodeCalls(client.tls);
  }

  /** Creates a client that makes its calls, and gets its credentials, through `calls`. @internal */
  static through(calls: NodeCalls, options: ConnectOptions): ClusterAdmin {
    const admin = new ClusterAdmin(options);
    admin.#calls = calls;
    return admin;
  }

  /**
   * Returns the status of every known node. This never fails: an unresponsive node is listed with
   * its error.
   *
   * @example
   * const { problems } = await admin.status();
   * for (const { message, fix } of problems) console.log(message, fix);
   */
  status(): Promise<ClusterStatus> {
    return this.#statusWithin(Math.min(this.#deadlineMs, STATUS_MS_MAX));
  }

  /**
   * Like `status`, but gives each node the whole deadline. It is for a caller that would do harm if
   * it took a slow node for a stopped one.
   * @internal
   */
  patientStatus(): Promise<ClusterStatus> {
    return this.#statusWithin(this.#deadlineMs);
  }

  async #statusWithin(timeoutMs: number): Promise<ClusterStatus> {
    const endpoints = this.#endpoints;
    const ask = (route: NodeRoute) => this.#calls.status(route, timeoutMs);
    const [known, pools] = [this.#learnt, this.#pools];
    const deadlineMs = this.#deadlineMs;
    const answers = await survey({ endpoints, known, pools, discover: true, deadlineMs, ask });
    const named = answers.flatMap(({ status }) => status?.members ?? []);
    for (const { address } of named) if (address !== undefined) this.#learnt.add(address);
    return summarize(answers, endpoints);
  }

  /**
   * Returns the leader's view of the cluster. An id above its `highestId` has never been a member,
   * so no discarded machine has a certificate that a new node with that id would make valid again.
   *
   * @throws BalsaError NO_LEADER if no leader is found within `deadlineMs`; UNAVAILABLE if no node
   *   responds
   * @example
   * const { id, members } = await admin.leader();
   */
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
      const isHopeless = nodes.every(({ error }) => error !== null && FATAL_CODES.has(error.code));
      if (first?.error != null && isHopeless) {
        throw new BalsaError(first.error.code, `${first.endpoint}: ${first.error.message}`);
      }
      if (performance.now() + PAUSE_MS >= deadline) throw noLeader(nodes);
      await sleep(PAUSE_MS);
    }
  }

  /**
   * Changes the membership, and resolves with the index of the new configuration when the change is
   * complete.
   *
   * @throws BalsaError REFUSED if the change is not allowed; INVALID_ARGUMENT for an unknown
   *   `kind`; DEADLINE_EXCEEDED or LEADERSHIP_LOST if it is interrupted. `outcome` indicates
   *   whether the change was applied.
   * @example
   * await admin.changeMembers({ steps: [{ kind: "add", id: 4, address: "db-4:4001" }] });
   */
  async changeMembers({ steps, expected, beforeStart }: MemberChange): Promise<number> {
    const wire: MemberStep[] = steps.map(({ kind, id, address = "", learner = false }) => {
      if (!STEP_KINDS.includes(kind)) {
        const message = `unknown step kind "${kind}": use one of ${STEP_KINDS.join(", ")}`;
        throw new BalsaError("INVALID_ARGUMENT", message);
      }
      return { kind, id, address, learner };
    });
    const request = { steps: wire, expected, beforeStart };
    const added = wire.filter(({ kind }) => kind === "add" && beforeStart !== true);
    const removed = wire.filter(({ kind }) => kind === "remove").map(({ id }) => id);
    const leader = added.length + removed.length === 0 ? null : await this.leader();
    const ids = leader?.members.map(({ id }) => id) ?? [];
    const isCurrent = expected === undefined || expected === leader?.configurationIndex;
    // A transfer lets open transactions finish. If it fails, the leader can still remove itself.
    if (leader !== null && removed.includes(leader.id) && isCurrent) {
      const remaining = leader.members.filter(({ id }) => !removed.includes(id));
      const successor = remaining.find(({ role, connected }) => role === "voter" && connected);
      if (successor !== undefined) await this.transferLeadership(successor.id).catch(() => {});
    }
    // A node started with --join knows no member yet. One started with --peers does, so this call
    // may fail.
    const introduce = async (step: MemberStep) => {
      const route = { endpoint: step.address, node: step.id };
      const isDone = await this.#call(route, CLUSTER_METHODS.vouch, { ids }, STATUS_MS_MAX).then(
        () => true,
        (error: BalsaError) => FATAL_CODES.has(error.code),
      );
      if (!isDone) missed.push(step);
    };
    const missed: MemberStep[] = [];
    // Vouching comes first, so that the change completes even if the caller exits. It is repeated
    // for a node that starts late.
    await Promise.all(added.map(introduce));
    const timer = setInterval(() => missed.splice(0).forEach(introduce), VOUCH_PAUSE_MS);
    try {
      return (await this.#ask(CLUSTER_METHODS.changeMembers, request)).configurationIndex;
    } finally {
      clearInterval(timer);
      await Promise.all(missed.splice(0).map(introduce));
    }
  }

  /**
   * Tells node `to` that node `id` is a member, as the problem UNKNOWN_NODE suggests. Node `to`
   * then votes for that node and accepts its log, so vouching for a node that is not a member hands
   * the cluster to that node.
   *
   * @throws BalsaError REFUSED if there is a leader and `id` is not among its members; UNAVAILABLE
   *   if node `to` does not respond; PERMISSION_DENIED if the cluster has TLS and the credentials
   *   are not the `admin` certificate
   * @example
   * await admin.vouch({ id: 4, to: 3 });
   */
  async vouch({ id, to }: { readonly id: number; readonly to: number }): Promise<void> {
    const nodes = ofOneCluster((await this.status()).nodes, this.#endpoints);
    const answers = nodes.flatMap(({ status }) => status ?? []);
    const leader = answers.find(({ role }) => role === "leader");
    if (leader?.members.every((member) => member.id !== id)) {
      const message = `node ${id} is not a member, according to the leader, node ${leader.id}`;
      throw new BalsaError("REFUSED", message);
    }
    const target = answers.find((status) => status.id === to);
    // An empty node withholds its status from every user but `admin`.
    const explain = (error: BalsaError) => {
      if (error.code !== "UNAVAILABLE") throw error;
      const message = `${error.message}. With TLS, only the admin certificate can vouch`;
      throw new BalsaError(error.code, message);
    };
    const route =
      target === undefined ? await this.#routeTo(to).catch(explain) : routeTo(nodes, target);
    await this.#call(route, CLUSTER_METHODS.vouch, { ids: [id] }, this.#deadlineMs);
  }

  /**
   * Transfers leadership to another node, and resolves with the new leader's ID.
   *
   * @param to the node's ID. The default, 0, selects the most up-to-date follower.
   * @throws BalsaError REFUSED if the node cannot lead or a transfer is in progress; UNAVAILABLE if
   *   no node takes over in time
   * @example
   * const leader = await admin.transferLeadership();
   */
  async transferLeadership(to = 0): Promise<number> {
    return (await this.#ask(CLUSTER_METHODS.transferLeadership, { to })).leader;
  }

  /**
   * Sets the cluster's engine version. From then on, only nodes with that version can become
   * leader.
   *
   * @param options `version` defaults to the new version that the voters are running. All voters
   *   must be running it, or a majority if `majority` is set.
   * @throws BalsaError REFUSED if too few voters are running the version; DEADLINE_EXCEEDED if the
   *   change does not commit in time
   * @example
   * const { before, version } = await admin.upgrade();
   */
  async upgrade(
    options: {
      readonly version?: string | undefined;
      readonly majority?: boolean | undefined;
    } = {},
  ): Promise<{ readonly version: string; readonly before?: string | undefined }> {
    const { version, majority = false } = options;
    return this.#ask(CLUSTER_METHODS.upgradeEngine, { version, majority });
  }

  /**
   * Sets `foreign_keys`, `recursive_triggers`, `allow_writable_schema` or `auto_analyze` on all
   * nodes, and resolves when it has taken effect. It applies to the database in the URL or the
   * `database` option, which is main by default.
   *
   * @throws BalsaError REFUSED for an unknown setting or value; NO_SUCH_DATABASE; DEADLINE_EXCEEDED
   *   if the change does not commit in time
   * @example
   * await admin.set("recursive_triggers", "on");
   */
  async set(name: string, value: "on" | "off"): Promise<void> {
    await this.#set({ name: settingNameIn(this.#database, name), value });
  }

  /**
   * Returns all users and their tokens, sorted by name. A token's `createdMs` comes from the
   * leader's clock, and is 0 if it is unknown.
   *
   * @throws BalsaError NO_LEADER or UNAVAILABLE, as for `leader`
   * @example
   * for (const { name, role, tokens } of await admin.users())
   *   console.log(name, role, tokens.length);
   */
  async users(): Promise<readonly UserStatus[]> {
    return groupTokens(await this.#ask(CLUSTER_METHODS.users, {}));
  }

  /**
   * Adds a user or changes an existing user's role.
   *
   * @throws BalsaError REFUSED if the name or role is invalid, the name is `admin`, or the cluster
   *   already has 1,000 users
   * @example
   * await admin.addUser("reports", "read");
   */
  async addUser(name: string, role: Role): Promise<void> {
    await this.#set(userSetting(name, role));
  }

  /**
   * Removes a user and their tokens, and closes their connections. For `admin`, only the tokens are
   * removed.
   *
   * @throws BalsaError DEADLINE_EXCEEDED if the change does not commit in time
   * @example
   * await admin.removeUser("reports");
   */
  async removeUser(name: string): Promise<void> {
    await this.#set(userSetting(name, null));
  }

  /**
   * Creates an API token for a user. The cluster stores only its hash, so the token cannot be
   * retrieved later.
   *
   * @param expires when the token expires; by default, never
   * @throws BalsaError REFUSED if there is no such user, or the cluster already has 2,000 tokens
   * @example
   * const token = await admin.addToken("reports", new Date(Date.now() + 30 * 86_400_000));
   */
  async addToken(user: string, expires?: Date): Promise<string> {
    const token = createToken();
    await this.#set(tokenSetting(hashToken(token), { user, expiresMs: expires?.getTime() ?? 0 }));
    return token;
  }

  /**
   * Creates an API token that is limited to one named database, and ends when that database is
   * dropped. The cluster stores only its hash. A write or a transaction with this token is stopped
   * after `writeMs`, 1 s by default.
   *
   * @param expires when the token expires; by default, never
   * @throws BalsaError NO_SUCH_DATABASE; INVALID_ARGUMENT for an invalid name; REFUSED for main,
   *   for another role, or if the database already has 8 tokens
   * @example
   * const token = await admin.addDatabaseToken("acme", "write");
   */
  async addDatabaseToken(database: string, role: DatabaseRole, expires?: Date): Promise<string> {
    checkDatabaseName(database);
    const token = createToken();
    const expiresMs = expires?.getTime() ?? 0;
    await this.#set(databaseTokenSetting({ sha256: hashToken(token), database, role, expiresMs }));
    return token;
  }

  /**
   * Returns the tokens that are limited to a database, including expired ones.
   *
   * @throws BalsaError NO_SUCH_DATABASE, or INVALID_ARGUMENT for an invalid name
   * @example
   * for (const { sha256 } of await admin.databaseTokens("acme")) await admin.removeToken(sha256);
   */
  async databaseTokens(database: string): Promise<readonly DatabaseToken[]> {
    const own = databaseUser(checkDatabaseName(database));
    const { tokens } = await this.#ask(CLUSTER_METHODS.users, { database });
    return tokens.flatMap(({ sha256, user, role, expiresMs, createdMs }) =>
      user === own ? { sha256, database, role: role as DatabaseRole, expiresMs, createdMs } : [],
    );
  }

  /**
   * Revokes an API token, and closes its connections.
   *
   * @param sha256 the token's hash, as listed by `users` or `databaseTokens`
   * @throws BalsaError DEADLINE_EXCEEDED if the change does not commit in time
   * @example
   * const user = (await admin.users()).find(({ name }) => name === "reports");
   * for (const { sha256 } of user?.tokens ?? []) await admin.removeToken(sha256);
   */
  async removeToken(sha256: string): Promise<void> {
    await this.#set(tokenSetting(sha256, null));
  }

  async #set({ name, value }: Setting): Promise<void> {
    await this.#ask(CLUSTER_METHODS.setSetting, { name, value });
  }

  /**
   * Vacuums a node's database to return its free space to the file system. `deadlineMs` applies to
   * the whole operation.
   *
   * @returns the size of the database before and after, in bytes, and a line for each named
   *   database that was left as it is
   * @throws BalsaError REFUSED if the node is the leader, is already being vacuumed or is not a
   *   member; UNAVAILABLE if it does not respond
   * @example
   * const { before, after } = await admin.vacuum(2);
   */
  async vacuum(id: number): Promise<{
    readonly before: number;
    readonly after: number;
    readonly skipped: readonly string[];
  }> {
    return this.#call(await this.#routeTo(id), CLUSTER_METHODS.vacuum, {}, this.#deadlineMs);
  }

  /**
   * Returns what each statement has cost on all nodes in about the last hour, without its values.
   * This works without a leader. Times are in milliseconds.
   *
   * @throws BalsaError UNAVAILABLE if no node responds; REFUSED if the statistics are off on all
   * @example
   * const { statements } = await admin.statements({ sort: "blocking" });
   * for (const { text, calls, totalMs, blockingMs } of statements.slice(0, 5))
   *   console.log(calls, totalMs, blockingMs, text);
   */
  async statements(options: StatementsOptions = {}): Promise<ClusterStatements> {
    const { database = isMain(this.#database) ? undefined : this.#database, sort = "total" } =
      options;
    if (database !== undefined) checkDatabaseName(database);
    if (!STATEMENT_ORDERS.includes(sort))
      throw new BalsaError(
        "INVALID_ARGUMENT",
        `sort must be one of ${STATEMENT_ORDERS.join(", ")}`,
      );
    const { answers, missing } = await this.#askStatistics(CLUSTER_METHODS.statements, {
      database,
    });
    return { ...sumNodes(answers, sort), missing };
  }

  /**
   * Sets the statement statistics of all databases to zero on all nodes, apart from the `missing`
   * ones. It requires the admin role.
   *
   * @throws BalsaError UNAVAILABLE if no node responds, PERMISSION_DENIED
   * @example
   * await admin.resetStatements();
   */
  async resetStatements(): Promise<Pick<ClusterStatements, "missing">> {
    return { missing: (await this.#askStatistics(CLUSTER_METHODS.resetStatements, {})).missing };
  }

  /** Like `#askAll`, but fails if all members do. */
  async #askStatistics<R, T>(method: Method<R, T>, request: R) {
    const asked = await this.#askAll(method, request);
    const [first] = asked.missing;
    if (asked.answers.length === 0 && first !== undefined) throw first.error;
    return asked;
  }

  /**
   * Makes a node list the continuous backup, and returns the periods that can be restored. Times
   * are Unix milliseconds.
   *
   * @param days checks only the last days, from the full copy before them, which is faster in an
   *   old archive. With 0, the result has only the archive's location
   * @throws BalsaError REFUSED if the node is not a member or has no archive; UNAVAILABLE if it
   *   cannot read the archive
   * @example
   * const { ranges } = await admin.archiveRanges(2);
   * for (const { fromMs, toMs } of ranges) console.log(new Date(fromMs), new Date(toMs));
   */
  async archiveRanges(id: number, days?: number): Promise<ArchiveRangesResponse> {
    return this.#call(
      await this.#routeTo(id),
      CLUSTER_METHODS.archiveRanges,
      { days },
      this.#deadlineMs,
    );
  }

  /**
   * Waits until the archive can restore a database with every write so far.
   * @internal
   */
  async flushArchive(database?: string): Promise<void> {
    const { commitIndex: index } = await this.leader();
    await this.#ask(CLUSTER_METHODS.archive, { index, database });
  }

  /**
   * Returns one page of `balsa archive search`. The first page covers the latest writes too.
   * @internal
   */
  async searchArchive(request: SearchArchiveRequest): Promise<SearchArchiveResponse> {
    const { nodes, leader } = await this.status();
    const problems: string[] = [];
    const archiving = nodes.flatMap(({ status }) => (status?.archive === undefined ? [] : status));
    if (request.before === undefined && archiving.length > 0) {
      const flushed = leader === null ? Promise.reject(noLeader(nodes)) : this.flushArchive();
      await flushed.catch((error) =>
        problems.push(`the latest writes may be missing: ${error.message}`),
      );
    }
    // A search takes time that the leader needs for writes.
    const candidates = archiving.length > 0 ? archiving : [await this.leader()];
    candidates.sort(
      (one, other) => Number(one.id === leader?.id) - Number(other.id === leader?.id),
    );
    for (let at = 0; ; at += 1) {
      const route = routeTo(nodes, candidates[at] as NodeStatus);
      try {
        const page = await this.#call(
          route,
          CLUSTER_METHODS.searchArchive,
          request,
          this.#deadlineMs,
        );
        return { ...page, problems: [...problems, ...page.problems] };
      } catch (error) {
        if (Object(error).code !== "UNAVAILABLE" || at + 1 === candidates.length) throw error;
      }
    }
  }

  /**
   * Lists the running statements and open transactions on all nodes, without their values. This
   * works without a leader. Only administrators can see the user, client and SQL of other users'
   * requests.
   *
   * @example
   * const { requests } = await admin.activity();
   * const blocker = requests.find(({ kind, blocks }) => kind === "transaction" && blocks > 0);
   * if (blocker !== undefined) await admin.cancel(blocker.id);
   * @throws BalsaError UNAVAILABLE if no node responds, WRONG_CLUSTER, UNAUTHENTICATED
   */
  async activity(): Promise<ClusterActivity> {
    const { answers, missing } = await this.#askAll(CLUSTER_METHODS.activity, {});
    const requests = answers.flatMap((answer) => answer.requests);
    requests.sort((one, other) => other.blocks - one.blocks || other.ageMs - one.ageMs);
    return { requests, omitted: answers.reduce((sum, { omitted }) => sum + omitted, 0), missing };
  }

  /** Calls a method on every member. */
  async #askAll<R, T>(method: Method<R, T>, request: R) {
    const answers: T[] = [];
    const missing: { node: number; error: BalsaError }[] = [];
    const ask = async ([node, route]: [number, NodeRoute | string]) => {
      try {
        if (typeof route === "string") throw silentNode(node);
        answers.push(await this.#call(route, method, request, this.#deadlineMs));
      } catch (error) {
        if (!(error instanceof BalsaError)) throw error;
        missing.push({ node, error });
      }
    };
    await Promise.all([...(await this.#routesById())].map(ask));
    return { answers, missing: missing.sort((one, other) => one.node - other.node) };
  }

  /**
   * Cancels a request listed by `activity`. The request has no effect, and its client receives
   * CANCELLED and does not retry. Resolves with the request's kind and its client's HOST:PORT. Only
   * administrators can cancel other users' requests.
   *
   * @example
   * await admin.cancel("1-mjn4x0c2-7");
   * @throws BalsaError REFUSED if the request has finished or is committing, PERMISSION_DENIED,
   *   INVALID_ARGUMENT, UNAVAILABLE
   */
  async cancel(id: string): Promise<Pick<Activity, "kind"> & { readonly client: string }> {
    const node = Number(/^(\d+)-[0-9a-z]+-\d+$/.exec(id)?.[1]);
    if (Number.isNaN(node)) {
      const message = `"${id}" is not a request id such as 1-mjn4x0c2-7; see balsa activity`;
      throw new BalsaError("INVALID_ARGUMENT", message);
    }
    const route = (await this.#routesById()).get(node);
    if (typeof route === "string") throw silentNode(node);
    if (route === undefined) {
      throw new BalsaError("REFUSED", `no request has this id: the cluster has no node ${node}`);
    }
    return this.#call(route, CLUSTER_METHODS.cancelActivity, { id }, this.#deadlineMs);
  }

  /** Makes the leader begin a round of a content check. @internal */
  beginCheck(request: BeginCheckRequest): Promise<BeginCheckResponse> {
    return this.#ask(CLUSTER_METHODS.beginCheck, request);
  }

  /** Returns a node's progress or result in such a round. @internal */
  checkResult(route: NodeRoute, round: BeginCheckResponse): Promise<CheckResultResponse> {
    return this.#call(route, CLUSTER_METHODS.checkResult, round, this.#deadlineMs);
  }

  /** Returns the route to each member, or the reason why it is unreachable. @internal */
  routes(): Promise<Map<number, NodeRoute | string>> {
    return this.#routesById();
  }

  /** @throws BalsaError REFUSED if the node is not a member, UNAVAILABLE if it does not respond */
  async #routeTo(id: number): Promise<NodeRoute> {
    const route = (await this.#routesById(Math.min(this.#deadlineMs, BUSY_MS_MAX))).get(id);
    if (typeof route === "string") throw new BalsaError("UNAVAILABLE", route);
    if (route === undefined) throw new BalsaError("REFUSED", `the cluster has no node ${id}`);
    return route;
  }

  /**
   * Returns the route to each member, or the reason why it is unreachable.
   * @throws BalsaError if no member responds
   */
  async #routesById(timeoutMs = this.#deadlineMs): Promise<Map<number, NodeRoute | string>> {
    // Wait for slow responses, because an overloaded node's requests are the most interesting ones.
    const status = await this.#statusWithin(timeoutMs);
    const nodes = ofOneCluster(status.nodes, this.#endpoints);
    const answers = nodes.flatMap(({ status }) => status ?? []);
    const [newest] = answers.sort(
      (one, other) => other.configurationIndex - one.configurationIndex,
    );
    if (newest === undefined) {
      const hopeless = nodes.find(({ error }) => error !== null && FATAL_CODES.has(error.code));
      throw hopeless?.error ?? noLeader(nodes);
    }
    const routeOf = (member: MemberStatus) => {
      if (answers.some(({ id }) => id === member.id)) return routeTo(nodes, member);
      const silence = nodes.find(({ endpoint }) => endpoint === member.address);
      return silence?.error?.message ?? `node ${member.id} is not responding`;
    };
    return new Map(newest.members.map((member) => [member.id, routeOf(member)]));
  }

  /**
   * Cancels the pending calls.
   *
   * @example
   * await admin.addUser("reports", "read").finally(() => admin.close());
   */
  close(): void {
    this.#calls.close();
  }

  /** Calls a method on the leader, and retries on the new leader if leadership has changed. */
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

traceCallers(ClusterAdmin);

function silentNode(id: number): BalsaError {
  return new BalsaError("UNAVAILABLE", `node ${id} is not responding; see balsa status`);
}

function noLeader(nodes: readonly EndpointStatus[]): BalsaError {
  const answers = nodes.filter(({ status }) => status !== null);
  if (answers.length > 0) {
    const roles = answers.map(({ status }) => `node ${status?.id} is ${status?.role}`);
    return new BalsaError("NO_LEADER", `no leader was found: ${roles.join(", ")}`);
  }
  const endpoints = nodes.map(({ endpoint }) => endpoint).join(", ");
  return new BalsaError("UNAVAILABLE", `no node is responding at ${endpoints}`);
}
