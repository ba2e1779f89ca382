/**
 * Access control for gRPC and HTTP: authenticates the caller and checks that the user's role
 * permits the call. A node without TLS cannot identify callers, so it allows all calls.
 */

import type { IncomingMessage } from "node:http";
import type { ServerHttp2Stream } from "node:http2";
import type { Socket } from "node:net";
import type { Metadata, ServerInterceptingCall, ServerInterceptor } from "@grpc/grpc-js";
import { databaseUser, outsideDatabase } from "../../model/database-tokens.ts";
import { nameFailure } from "../../model/databases.ts";
import { type Failure, failure } from "../../model/errors.ts";
import {
  ANONYMOUS,
  FIRST_ADMIN,
  includesRole,
  permissionDenied,
  type Role,
  roleOf,
  userOfToken,
} from "../../model/users.ts";
import type { Logger } from "../../ports/environment.ts";
import type { NodeService, Sender } from "../../ports/node-service.ts";
import { invariant } from "../../std/invariant.ts";
import { roleOf as certificateRole, identityOf } from "../../tls/identity.ts";
import { CLUSTER_METHODS, SQL_METHODS } from "../../wire/generated/methods.ts";
import { RELAYED_FOR_KEY, sentFailure, toGrpc } from "../../wire/status.ts";
import { currentIndex } from "../admin/export-stream.ts";
import { notRelayed } from "../grpc-calls.ts";
import type { NodeTls } from "../node-tls.ts";
import { RefusalPace } from "../sql/refusal-pace.ts";
import { AuditLog } from "./audit-log.ts";
import { CALL_MEMORY_BYTES, CallMemory, type Charge } from "./call-memory.ts";
import { type Credentials, credentialsOf, delegationOf, tokenHashOf } from "./credentials.ts";
import { redactFailure } from "./redaction.ts";
import { remoteOf, Strangers } from "./strangers.ts";
import { TokenCache } from "./token-cache.ts";
import { type UserConnection, UserConnections } from "./user-connections.ts";

/**
 * The role that each method requires, or null if it needs no credentials. Unlisted methods require
 * an administrator.
 */
const REQUIRED_ROLES: { readonly [path: string]: Role | null } = {
  [SQL_METHODS.connect.path]: "read",
  [SQL_METHODS.query.path]: "read",
  [SQL_METHODS.execute.path]: "write",
  [SQL_METHODS.openSession.path]: "write",
  [CLUSTER_METHODS.status.path]: "read",
  [CLUSTER_METHODS.statements.path]: "read",
  // Only administrators can see and cancel other users' requests.
  [CLUSTER_METHODS.activity.path]: "read",
  [CLUSTER_METHODS.cancelActivity.path]: "read",
  [CLUSTER_METHODS.archive.path]: "write",
  "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo": "read",
  "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo": "read",
  "/grpc.health.v1.Health/Check": null,
  "/grpc.health.v1.Health/Watch": null,
  "/grpc.health.v1.Health/List": null,
};

/**
 * The only methods that a token for one database can call. Their handlers check the database, and
 * redact what they return.
 */
const DATABASE_METHODS: ReadonlySet<string> = new Set([
  SQL_METHODS.connect.path,
  SQL_METHODS.query.path,
  SQL_METHODS.execute.path,
  SQL_METHODS.openSession.path,
  CLUSTER_METHODS.status.path,
  CLUSTER_METHODS.archive.path,
  "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
  "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
]);

/**
 * Methods that a removed node must refuse, because it would answer them from local files and no
 * longer learns of revoked credentials. The other methods depend on Raft and fail anyway.
 */
const MEMBER_ONLY_METHODS: ReadonlySet<string> = new Set([
  CLUSTER_METHODS.export.path,
  CLUSTER_METHODS.upload.path,
  CLUSTER_METHODS.checkResult.path,
  CLUSTER_METHODS.users.path,
  CLUSTER_METHODS.statements.path,
  CLUSTER_METHODS.activity.path,
  CLUSTER_METHODS.cancelActivity.path,
  CLUSTER_METHODS.searchArchive.path,
]);

export interface Caller extends Sender {
  readonly role: Role;
  /**
   * The only database that the caller may use. It is absent if the role applies to the whole
   * cluster.
   */
  readonly database?: string;
  /**
   * The token that this node uses to call other nodes on the caller's behalf, or null if no token
   * is needed.
   */
  readonly delegation: string | null;
  /**
   * Whether the caller may send requests on behalf of another client. True for nodes and if no
   * credentials are required.
   */
  readonly isRelay?: boolean;
}

/** Maximum length of an IPv6 address, including its zone and port. */
export const ADDRESS_MAX = 80;

const ANYONE: Caller = { user: ANONYMOUS, role: "admin", delegation: null };
const NO_CHARGE: Charge = () => {};

/**
 * Maximum rate at which authentication failures are answered across all clients, to slow down
 * brute-force attacks.
 */
const REFUSALS_PER_SECOND = 20;
const REFUSAL_MS_MAX = 5_000;
/** Minimum delay before an authentication failure is answered. */
const REFUSAL_MS_MIN = 250;
/**
 * Timeout for catching up with the leader before refusing a call, since a token may be newer than
 * this node's data.
 */
const CATCH_UP_MS = 1_000;
/**
 * Maximum number of delayed rejections. Further calls are rejected immediately, without rechecking
 * their credentials.
 */
const WAITING_MAX = 1_000;
/**
 * How often open calls are checked for expired tokens. Any change to the users also triggers an
 * immediate check.
 */
const SWEEP_MS = 500;

interface OpenCall {
  readonly credentials: Credentials;
  readonly caller: Caller;
  /** Aborts the call and sends the reason to the client. */
  end(why: Failure): void;
}

export interface AccessParts {
  readonly node: Pick<
    NodeService,
    "status" | "users" | "query" | "watch" | "isMember" | "isRemoved"
  >;
  readonly tls: NodeTls | null;
  readonly logger: Logger;
  /** Memory limit for gRPC calls, shared among all users. Defaults to 256 MiB. */
  readonly callMemoryBytes?: number | undefined;
}

export class Access {
  readonly strangers = new Strangers();
  readonly #connections = new UserConnections();
  readonly #parts: AccessParts;
  readonly audit: AuditLog;
  readonly #pace = new RefusalPace({
    refusalsPerSecond: REFUSALS_PER_SECOND,
    restMs: REFUSAL_MS_MAX,
  });
  #waiting = 0;
  /** Keyed by the call's metadata, which is the same object in every layer of gRPC. */
  readonly #admitted = new WeakMap<Metadata, OpenCall>();
  readonly #callers = new WeakMap<Metadata, Caller>();
  readonly #charges = new WeakMap<Metadata, Charge>();
  readonly #memory: CallMemory;
  readonly #calls = new Set<OpenCall>();
  readonly #tokens: TokenCache;
  readonly #sweeper: NodeJS.Timeout | undefined;
  readonly #stopWatching: () => void;

  constructor(parts: AccessParts) {
    this.#parts = parts;
    this.#memory = new CallMemory(parts.callMemoryBytes ?? CALL_MEMORY_BYTES);
    this.audit = new AuditLog(parts.logger);
    this.#tokens = new TokenCache(parts.node);
    // Without TLS, there are no tokens.
    if (parts.tls !== null) this.#sweeper = setInterval(() => this.#sweep(), SWEEP_MS).unref();
    this.#stopWatching = parts.node.watch(() => this.#sweep());
  }

  close(): void {
    clearInterval(this.#sweeper);
    this.#stopWatching();
  }

  /**
   * Registers a new connection. If credentials are required, it is tracked in `strangers` until it
   * authenticates.
   */
  connected(socket: Socket): void {
    if (this.#parts.tls?.allowsPlain !== false) return;
    const remote = remoteOf(socket);
    // A client can connect to two addresses of this node from the same port, which would let one
    // connection evade its limits.
    if (this.strangers.has(remote) || this.#connections.get(remote) !== undefined) socket.destroy();
    else this.strangers.add(socket);
  }

  /**
   * Closes an unauthenticated connection or, failing that, a connection belonging to the user who
   * has the most.
   * @returns false if no connection could be closed
   */
  makeRoom(): boolean {
    return this.strangers.closeOldest() || this.#connections.closeExcess();
  }

  /**
   * Authorizes each call before gRPC reads its messages, so that unauthorized callers cannot
   * exhaust memory. It patches a method of the call because gRPC's own interceptor class adds
   * latency to every message.
   */
  readonly interceptor: ServerInterceptor = ({ path, responseStream }, call) => {
    const start = call.start.bind(call);
    call.start = (listener) => {
      let stream: OpenCall | null = null;
      let isOver = false;
      const onCancel = () => {
        if (isOver) return;
        isOver = true;
        if (stream !== null) this.#calls.delete(stream);
        listener.onCancel();
      };
      const end = (why: Failure) => {
        onCancel();
        call.sendStatus(toGrpc(why));
      };
      const charge = this.#meter(call, end);
      const admitted = (metadata: Metadata, credentials: Credentials, caller: Caller) => {
        if (isOver) return;
        const [relayedFor] = metadata.get(RELAYED_FOR_KEY);
        const origin = originOf(caller, credentials, call.getPeer(), relayedFor?.toString());
        this.#callers.set(metadata, { ...caller, ...origin });
        this.#charges.set(metadata, charge);
        if (caller.database !== undefined) redactErrors(call);
        if (credentials.kind !== "none") {
          stream = { credentials, caller, end };
          this.#calls.add(stream);
          this.#admitted.set(metadata, stream);
        }
        listener.onReceiveMetadata(metadata);
      };
      start({
        onReceiveMetadata: (metadata) => {
          this.#enter(call, path, metadata, {
            admitted: (credentials, caller) => admitted(metadata, credentials, caller),
            refused: (why) => call.sendStatus(toGrpc(why)),
          });
          charge(0);
        },
        onReceiveMessage: (message) => listener.onReceiveMessage(message),
        onReceiveHalfClose: () => {
          // A unary handler starts at this point. Aborting the call later would leave its outcome
          // unknown, so stop tracking it.
          if (stream !== null && !responseStream) {
            this.#check(stream);
            this.#calls.delete(stream);
          }
          if (!isOver) listener.onReceiveHalfClose();
        },
        onCancel,
      });
    };
    return call as ServerInterceptingCall;
  };

  #meter(call: Pick<ServerInterceptingCall, "getPeer">, end: (why: Failure) => void): Charge {
    const stream: ServerHttp2Stream | undefined = Reflect.get(call, "stream");
    if (this.#parts.tls?.allowsPlain !== false || stream === undefined) return NO_CHARGE;
    const remote = call.getPeer();
    return this.#memory.meter({ stream, user: () => this.#connections.get(remote)?.user, end });
  }

  /** Returns the function that a handler uses to account for the memory it holds for a call. */
  chargeOf({ metadata }: { readonly metadata: Metadata }): Charge {
    return this.#charges.get(metadata) ?? NO_CHARGE;
  }

  /** Returns the authenticated caller of a call. */
  callerOf({ metadata }: { readonly metadata: Metadata }): Caller {
    const caller = this.#callers.get(metadata);
    invariant(caller !== undefined, "a call bypassed access control");
    return caller;
  }

  /**
   * Returns an error if a call's credentials have been revoked or changed since it started, and
   * null otherwise.
   */
  denialSince({ metadata }: { readonly metadata: Metadata }): Failure | null {
    const call = this.#admitted.get(metadata);
    return call === undefined ? null : this.#revocation(call);
  }

  /** Returns the reason why the caller may not write, or null if writing is allowed. */
  writeDenial({ user, role }: Caller): Failure | null {
    return includesRole(role, "write") ? null : this.#denied(user, "write", "a write");
  }

  /** Returns the reason why the caller may not use a database, or null if that is allowed. */
  databaseDenial({ user, database: own }: Caller, database: string | undefined): Failure | null {
    if (own === undefined) return nameFailure(database);
    return own === database ? null : this.#refuseOutside(user, own, "a request");
  }

  /**
   * Authenticates an HTTP request. Resolves with the caller, or with the reason for refusing the
   * request.
   * @param scope "database" also admits a token for one database. The handler must then send all
   *   requests with its `delegation`.
   */
  async http(
    { socket, headers, url = "" }: IncomingMessage,
    scope: "cluster" | "database" = "cluster",
  ): Promise<Caller | Failure> {
    const credentials = credentialsOf(identityOf(socket), headers.authorization);
    const found = this.#callerOf(credentials);
    // The query string is omitted because it may be long or contain a secret.
    const facts = () => ({ remote: socket.remoteAddress ?? "", method: url.split("?")[0] ?? "" });
    const caller =
      "role" in found
        ? found
        : await new Promise<Caller | Failure>((resolve) =>
            this.#lookUpOrRefuse(credentials, found, remoteOf(socket), facts(), resolve),
          );
    if (!("role" in caller)) return caller;
    this.#authenticated(remoteOf(socket), credentials, caller);
    if (caller.database !== undefined && scope !== "database")
      return this.#refuseOutside(caller.user, caller.database, facts().method);
    const relayedFor = headers[RELAYED_FOR_KEY]?.toString();
    return { ...caller, ...originOf(caller, credentials, remoteOf(socket), relayedFor) };
  }

  /** @param isRelayed whether a node opened this connection solely to relay this user's calls */
  #authenticated(
    remote: string,
    credentials: Credentials,
    { user, role }: Caller,
    isRelayed = false,
  ): void {
    const socket = this.strangers.authenticated(remote);
    if (socket !== undefined) this.#connections.add(remote, socket, credentials);
    const connection = this.#connections.get(remote);
    if (connection === undefined) return;
    connection.credentials = credentials;
    connection.isAdmin = role === "admin";
    if (role !== "admin" && (credentials.kind !== "delegated" || isRelayed))
      connection.user ??= user;
  }

  #enter(
    call: Pick<ServerInterceptingCall, "getAuthContext" | "getPeer">,
    path: string,
    metadata: Metadata,
    answer: {
      admitted(credentials: Credentials, caller: Caller): void;
      refused(why: Failure): void;
    },
  ): void {
    const needed = Object.hasOwn(REQUIRED_ROLES, path) ? REQUIRED_ROLES[path] : "admin";
    if (needed == null) return answer.admitted({ kind: "none" }, ANYONE);
    const certificate = call.getAuthContext().sslPeerCertificate;
    const identity =
      certificate === undefined
        ? ({ kind: "no certificate" } as const)
        : certificateRole(certificate.subjectaltname);
    const [authorization] = metadata.get("authorization");
    const credentials = credentialsOf(identity, authorization?.toString());
    const decide = (found: Caller | Failure) => {
      if (!("role" in found)) return answer.refused(found);
      const isRelayed = metadata.get(RELAYED_FOR_KEY).length > 0;
      this.#authenticated(call.getPeer(), credentials, found, isRelayed);
      if (found.database !== undefined && !DATABASE_METHODS.has(path))
        return answer.refused(this.#refuseOutside(found.user, found.database, path));
      if (!includesRole(found.role, needed)) {
        return answer.refused(this.#denied(found.user, needed, path));
      }
      if (this.#deniesVouch(path, credentials)) return answer.refused(MAY_NOT_VOUCH);
      if (this.#parts.node.isRemoved && MEMBER_ONLY_METHODS.has(path))
        return answer.refused(this.#removed());
      // `balsa verify` polls for the result of a call that has been logged.
      const isPoll = path === CLUSTER_METHODS.checkResult.path;
      if (needed === "admin" && this.#parts.tls !== null && !isPoll) {
        this.audit.administered({ user: found.user, method: path });
      }
      answer.admitted(credentials, found);
    };
    const found = this.#callerOf(credentials);
    if ("role" in found) return decide(found);
    if (found === NO_DATABASE_YET && this.#deniesVouch(path, credentials))
      return answer.refused(MAY_NOT_VOUCH);
    const remote = call.getPeer();
    this.#lookUpOrRefuse(credentials, found, remote, { remote, method: path }, decide);
  }

  /**
   * A node that needs a voucher may not know which users, tokens and nodes were removed. Only
   * `admin` cannot be removed.
   */
  #deniesVouch(path: string, credentials: Credentials): boolean {
    if (path !== CLUSTER_METHODS.vouch.path || this.#parts.tls?.allowsPlain !== false) return false;
    return credentials.kind !== "certificate" || credentials.user !== FIRST_ADMIN;
  }

  /**
   * Handles credentials that are unknown in memory. A token for one database is admitted as soon as
   * it has been read.
   */
  #lookUpOrRefuse(
    credentials: Credentials,
    why: Failure,
    remote: string,
    facts: { readonly remote: string; readonly method: string },
    answer: (found: Caller | Failure) => void,
  ): void {
    if (why !== BAD_TOKEN || !this.#tokens.hasHadTokens)
      return this.#refuse(credentials, why, facts, answer);
    this.strangers.lookingUp(remote);
    void this.#lookUp(credentials).then((found) =>
      "role" in found ? answer(found) : this.#refuse(credentials, found, facts, answer),
    );
  }

  /** Like `#callerOf`, but also finds a token for one database that is not in the cache. */
  async #lookUp(credentials: Credentials): Promise<Caller | Failure> {
    const found = this.#callerOf(credentials);
    const sha256 =
      found === BAD_TOKEN && this.#tokens.hasHadTokens ? tokenHashOf(credentials) : null;
    if (sha256 === null) return found;
    try {
      await this.#tokens.load(sha256);
    } catch {
      const own = this.#parts.node.status();
      return notRelayed(own, `node ${own.id} cannot check the token: it is busy or not serving`);
    }
    return this.#callerOf(credentials);
  }

  /** Refuses the call after a delay, unless the credentials have become valid by then. */
  #refuse(
    credentials: Credentials,
    why: Failure,
    facts: { readonly remote: string; readonly method: string },
    answer: (found: Caller | Failure) => void,
  ): void {
    if (this.#waiting >= WAITING_MAX) {
      this.audit.write("warn", facts, why.message);
      return answer(this.#unconfirmed(credentials, why));
    }
    this.#waiting += 1;
    setTimeout(
      async () => {
        const index = await currentIndex(this.#parts.node, CATCH_UP_MS).catch(() => null);
        const found = await this.#lookUp(credentials);
        this.#waiting -= 1;
        if ("role" in found) return answer(found);
        this.audit.write("warn", facts, found.message);
        answer(index === null ? this.#unconfirmed(credentials, found) : found);
      },
      Math.max(REFUSAL_MS_MIN, this.#pace.rest(1)),
    );
  }

  /**
   * Builds a rejection that the leader has not confirmed. It must be retryable if this node's user
   * list may be stale.
   */
  #unconfirmed(credentials: Credentials, why: Failure): Failure {
    if (credentials.kind === "none") return why;
    if (this.#parts.node.isRemoved) return this.#removed();
    const own = this.#parts.node.status();
    if (own.lagMs >= 0 && why !== NO_DATABASE_YET) return why;
    const message = `node ${own.id} cannot check the credentials: it has not joined a cluster or has not caught up yet`;
    return notRelayed(own, message);
  }

  #removed(): Failure {
    const own = this.#parts.node.status();
    const message = `node ${own.id} was removed from the cluster: use another node`;
    return notRelayed(own, message, "NOT_SERVING");
  }

  #denied(user: string, needed: Role, method: string): Failure {
    this.audit.write("warn", { user, method }, `refused a call that requires the ${needed} role`);
    return permissionDenied(user, needed);
  }

  #refuseOutside(user: string, database: string, method: string): Failure {
    this.audit.write("warn", { user, method }, "refused a call outside the token's database");
    return outsideDatabase(database);
  }

  #callerOf(credentials: Credentials): Caller | Failure {
    const { node, tls } = this.#parts;
    if (tls === null) return ANYONE;
    const delegation = delegationOf(credentials);
    if (credentials.kind === "delegated") {
      return this.#refuseNode(credentials.node) ?? this.#callerOf(credentials.client);
    }
    if (credentials.kind === "node") {
      return this.#refuseNode(credentials.id) ?? { user: ANONYMOUS, role: "admin", delegation };
    }
    if (credentials.kind === "none") return tls.allowsPlain ? ANYONE : NO_CREDENTIALS;
    if (credentials.kind === "certificate" && credentials.user === FIRST_ADMIN) {
      return { user: FIRST_ADMIN, role: "admin", delegation };
    }
    const users = node.users();
    if (users === null) return NO_DATABASE_YET;
    const user =
      credentials.kind === "token"
        ? userOfToken(users, credentials.sha256, Date.now())
        : credentials.user;
    const token = credentials.kind === "token" ? credentials.sha256 : undefined;
    if (user === null) {
      const found = this.#tokens.find(token ?? "");
      if (found === null) return BAD_TOKEN;
      const { database, role } = found;
      return { user: databaseUser(database), role, database, delegation, token };
    }
    const role = roleOf(users, user);
    if (role !== null) return { user, role, delegation, token };
    return unauthenticated(
      `there is no user ${user}: an administrator can add it with balsa user add ${user} --role write`,
    );
  }

  #refuseNode(id: number | null): Failure | null {
    if (id === null || this.#parts.node.isMember(id)) return null;
    return unauthenticated(
      `the certificate belongs to node ${id}, which is not a member of the cluster`,
    );
  }

  #sweep(): void {
    for (const call of this.#calls) this.#check(call);
    // Revoked connections are treated as unauthenticated, so they stay open just long enough to
    // deliver the reason.
    const isRevoked = ({ credentials, isAdmin }: UserConnection) => {
      const now = this.#callerOf(credentials);
      return "role" in now ? isAdmin && now.role !== "admin" : now.code === "UNAUTHENTICATED";
    };
    for (const socket of this.#connections.take(isRevoked))
      this.strangers.add(socket, socket.bytesRead);
    this.#tokens.sweep(() => this.#sweep());
  }

  /**
   * Aborts a call if its token has expired, its user or node was removed, or the user's role has
   * changed.
   */
  #check(call: OpenCall): void {
    const why = this.#revocation(call);
    if (why === null) return;
    this.audit.write("info", { user: call.caller.user }, `disconnected: ${why.message}`);
    call.end(why);
  }

  #revocation({ credentials, caller }: OpenCall): Failure | null {
    const now = this.#callerOf(credentials);
    if (!("role" in now)) return now;
    // A client reconnects after its role has changed.
    return now.role === caller.role && now.user === caller.user ? null : CHANGED;
  }
}

/** Redacts the failure that ends a call, whichever handler sends it. */
function redactErrors(call: Pick<ServerInterceptingCall, "sendStatus">): void {
  const sendStatus = call.sendStatus.bind(call);
  call.sendStatus = (status) => {
    const why = status.metadata == null ? null : sentFailure({ metadata: status.metadata });
    sendStatus(why === null ? status : toGrpc(redactFailure(why)));
  };
}

/**
 * Determines a call's client address. Only nodes and callers that need no credentials may act for
 * another client.
 */
function originOf(
  { user }: Caller,
  credentials: Credentials,
  remote: string,
  relayedFor: string | undefined,
): Pick<Caller, "clientAddress" | "isRelay"> {
  const isTrusted = user === ANONYMOUS || credentials.kind === "delegated";
  if (!isTrusted || relayedFor === undefined) {
    return { clientAddress: clientAddressOf(remote), isRelay: isTrusted };
  }
  // The messages of a relayed call come straight from the client, so they cannot be trusted to
  // specify an address.
  return { clientAddress: relayedFor.slice(0, ADDRESS_MAX), isRelay: user === ANONYMOUS };
}

/**
 * Formats a socket address as clients do: IPv6 in brackets, and IPv4 without the dual-stack prefix.
 */
function clientAddressOf(remote: string): string {
  return remote.replace(/^::ffff:(?=\d+\.)/, "").replace(/^([^[]*:.*):(\d+)$/, "[$1]:$2");
}

function unauthenticated(message: string): Failure {
  return failure("UNAUTHENTICATED", message);
}

const NO_CREDENTIALS = unauthenticated(
  "credentials are missing: provide a token (the token option or BALSA_TOKEN) or a client certificate (tls.cert or --tls-cert)",
);
const BAD_TOKEN = unauthenticated("the token is unknown, was removed or has expired");
const NO_DATABASE_YET = failure(
  "UNAVAILABLE",
  "this node cannot authenticate users because it has no database yet",
);
const MAY_NOT_VOUCH = failure(
  "PERMISSION_DENIED",
  "only the admin certificate can vouch for a node: connect directly to this node with that certificate, and without a token",
);
const CHANGED = failure("UNAVAILABLE", "the user's role has changed");
