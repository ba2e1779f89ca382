/**
 * Access control: who makes a call, and whether the role of that user allows it. It applies to each method of gRPC and to HTTP.
 * A node without TLS cannot tell callers apart, and serves them all.
 */

import type { IncomingMessage } from "node:http";
import type { ServerHttp2Stream } from "node:http2";
import type { Socket } from "node:net";
import type { Metadata, ServerInterceptingCall, ServerInterceptor } from "@grpc/grpc-js";
import { type Failure, failure } from "../../model/errors.ts";
import {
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
import { RELAYED_FOR_KEY, toGrpc } from "../../wire/status.ts";
import { currentIndex } from "../admin/export-stream.ts";
import { notRelayed } from "../grpc-calls.ts";
import type { NodeTls } from "../node-tls.ts";
import { RefusalPace } from "../sql/refusal-pace.ts";
import { AuditLog } from "./audit-log.ts";
import { CALL_MEMORY_BYTES, CallMemory, type Charge } from "./call-memory.ts";
import { type Credentials, credentialsOf, delegationOf } from "./credentials.ts";
import { remoteOf, Strangers } from "./strangers.ts";
import { type UserConnection, UserConnections } from "./user-connections.ts";

/** What each method needs; null: no credentials. A method that is not listed needs an administrator. */
const NEEDED: { readonly [path: string]: Role | null } = {
  [SQL_METHODS.connect.path]: "read",
  [SQL_METHODS.query.path]: "read",
  [SQL_METHODS.execute.path]: "write",
  [SQL_METHODS.openSession.path]: "write",
  [CLUSTER_METHODS.status.path]: "read",
  [CLUSTER_METHODS.slowStatements.path]: "read",
  // Only administrators see and cancel the requests of other users.
  [CLUSTER_METHODS.activity.path]: "read",
  [CLUSTER_METHODS.cancelActivity.path]: "read",
  [CLUSTER_METHODS.archive.path]: "write",
  "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo": "read",
  "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo": "read",
  "/grpc.health.v1.Health/Check": null,
  "/grpc.health.v1.Health/Watch": null,
  "/grpc.health.v1.Health/List": null,
};

/** Methods that would answer from the files of a removed node, which learns of no later revocation. The others need Raft. */
const OF_MEMBERS: ReadonlySet<string> = new Set([
  CLUSTER_METHODS.export.path,
  CLUSTER_METHODS.digest.path,
  CLUSTER_METHODS.users.path,
  CLUSTER_METHODS.slowStatements.path,
  CLUSTER_METHODS.activity.path,
  CLUSTER_METHODS.cancelActivity.path,
]);

export interface Caller extends Sender {
  readonly role: Role;
  /** The token with which this node calls others for it; null: it needs none. */
  readonly delegation: string | null;
  /** It may name the client for which it sends a request: it is a node, or needed no credentials. */
  readonly isRelay?: boolean;
}

/** Characters of an IPv6 address with its zone and port. */
export const ADDRESS_MAX = 80;

const ANYONE: Caller = { user: "", role: "admin", delegation: null };
const NO_CHARGE: Charge = () => {};

/** Refused calls that all clients together get answered each second. The others wait, so that guessing is slow. */
const REFUSALS_PER_SECOND = 20;
const REFUSAL_MS_MAX = 5_000;
/** Shortest time until a refusal. */
const REFUSAL_MS_MIN = 250;
/** Limit for catching up with the leader before a refusal, because a token may be newer than this node's data. */
const CATCH_UP_MS = 1_000;
/** Refused calls that wait for their answer. Beyond that they are answered at once, and nothing is checked again. */
const WAITING_MAX = 1_000;
/** How often open calls are checked, because tokens expire. A change of the users is followed by a check at once. */
const SWEEP_MS = 500;

interface OpenCall {
  readonly credentials: Credentials;
  readonly caller: Caller;
  /** Stops the method, and answers the client with the reason. */
  end(why: Failure): void;
}

export interface AccessParts {
  readonly node: Pick<
    NodeService,
    "status" | "users" | "query" | "watch" | "isMember" | "isRemoved"
  >;
  readonly tls: NodeTls | null;
  readonly logger: Logger;
  /** Memory of gRPC calls that the users share. Default 256 MiB. */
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
  /** By the metadata of the call, which is the same object in all layers of gRPC. */
  readonly #callers = new WeakMap<Metadata, Caller>();
  readonly #charges = new WeakMap<Metadata, Charge>();
  readonly #memory: CallMemory;
  readonly #calls = new Set<OpenCall>();
  readonly #sweeper: NodeJS.Timeout;
  readonly #stopWatching: () => void;

  constructor(parts: AccessParts) {
    this.#parts = parts;
    this.#memory = new CallMemory(parts.callMemoryBytes ?? CALL_MEMORY_BYTES);
    this.audit = new AuditLog(parts.logger);
    this.#sweeper = setInterval(() => this.#sweep(), SWEEP_MS).unref();
    this.#stopWatching = parts.node.watch(() => this.#sweep());
  }

  close(): void {
    clearInterval(this.#sweeper);
    this.#stopWatching();
  }

  /** A client has connected. Where credentials are required, it is a stranger until it shows them. */
  connected(socket: Socket): void {
    if (this.#parts.tls?.allowsPlain !== false) return;
    const remote = remoteOf(socket);
    // One port of a client can reach two addresses of this node. One of these connections would escape its limits.
    if (this.strangers.has(remote) || this.#connections.get(remote) !== undefined) socket.destroy();
    else this.strangers.add(socket);
  }

  /** Closes a connection of a stranger, or else of the user with the most. @returns false if there is none */
  makeRoom(): boolean {
    return this.strangers.closeOldest() || this.#connections.closeExcess();
  }

  /**
   * Checks each call before gRPC reads its messages: callers without rights could fill the memory with them.
   * It replaces a method of the call, because a call of the class that gRPC has for interceptors delays each message.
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
        if (credentials.kind !== "none") {
          stream = { credentials, caller, end };
          this.#calls.add(stream);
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
          // A unary method starts now. It must not be ended from here, because its outcome would be unknown.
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

  /** For a method that holds or releases memory on behalf of its call. */
  chargeOf({ metadata }: { readonly metadata: Metadata }): Charge {
    return this.#charges.get(metadata) ?? NO_CHARGE;
  }

  /** The caller of a request that a method has received. */
  callerOf({ metadata }: { readonly metadata: Metadata }): Caller {
    const caller = this.#callers.get(metadata);
    invariant(caller !== undefined, "a call was not checked");
    return caller;
  }

  /** Why the caller may not write; null: it may. */
  writeDenial({ user, role }: Caller): Failure | null {
    return includesRole(role, "write") ? null : this.#denied(user, "write", "a write");
  }

  /** Who sends a request by HTTP, or why it is refused. */
  async http({ socket, headers, url = "" }: IncomingMessage): Promise<Caller | Failure> {
    const credentials = credentialsOf(identityOf(socket), headers.authorization);
    const found = this.#callerOf(credentials);
    // The query may be long, or hold a secret.
    const facts = () => ({ remote: socket.remoteAddress ?? "", method: url.split("?")[0] ?? "" });
    const caller =
      "role" in found
        ? found
        : await new Promise<Caller | Failure>((resolve) =>
            this.#refuse(credentials, found, facts(), resolve),
          );
    if (!("role" in caller)) return caller;
    this.#authenticated(remoteOf(socket), credentials, caller);
    const relayedFor = headers[RELAYED_FOR_KEY]?.toString();
    return { ...caller, ...originOf(caller, credentials, remoteOf(socket), relayedFor) };
  }

  /** @param isRelayed a node has opened the connection for the relayed calls of this user alone */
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
    const needed = Object.hasOwn(NEEDED, path) ? NEEDED[path] : "admin";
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
      if (!includesRole(found.role, needed)) {
        return answer.refused(this.#denied(found.user, needed, path));
      }
      if (this.#parts.node.isRemoved && OF_MEMBERS.has(path))
        return answer.refused(this.#removed());
      if (needed === "admin" && this.#parts.tls !== null) {
        this.audit.administered({ user: found.user, method: path });
      }
      answer.admitted(credentials, found);
    };
    const found = this.#callerOf(credentials);
    if ("role" in found) return decide(found);
    this.#refuse(credentials, found, { remote: call.getPeer(), method: path }, decide);
  }

  /** Answers later, unless the credentials are valid by then. */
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
        this.#waiting -= 1;
        const found = this.#callerOf(credentials);
        if ("role" in found) return answer(found);
        this.audit.write("warn", facts, found.message);
        answer(index === null ? this.#unconfirmed(credentials, found) : found);
      },
      Math.max(REFUSAL_MS_MIN, this.#pace.rest(1)),
    );
  }

  /** A refusal without the leader. It must not be final if this node may never have seen the credentials. */
  #unconfirmed(credentials: Credentials, why: Failure): Failure {
    if (credentials.kind === "none") return why;
    if (this.#parts.node.isRemoved) return this.#removed();
    const own = this.#parts.node.status();
    if (own.lagMs >= 0 && why !== NOT_YET) return why;
    const message = `node ${own.id} cannot check the credentials: it has not joined a cluster or caught up with it yet`;
    return notRelayed(own, message);
  }

  #removed(): Failure {
    const own = this.#parts.node.status();
    const message = `node ${own.id} was removed from the cluster: use another one`;
    return notRelayed(own, message, "NOT_SERVING");
  }

  #denied(user: string, needed: Role, method: string): Failure {
    this.audit.write("warn", { user, method }, `refused: it needs the role ${needed}`);
    return permissionDenied(user, needed);
  }

  #callerOf(credentials: Credentials): Caller | Failure {
    const { node, tls } = this.#parts;
    if (tls === null) return ANYONE;
    const delegation = delegationOf(credentials);
    if (credentials.kind === "delegated") {
      return this.#refuseNode(credentials.node) ?? this.#callerOf(credentials.client);
    }
    if (credentials.kind === "node") {
      return this.#refuseNode(credentials.id) ?? { user: "", role: "admin", delegation };
    }
    if (credentials.kind === "none") return tls.allowsPlain ? ANYONE : NO_CREDENTIALS;
    if (credentials.kind === "certificate" && credentials.user === FIRST_ADMIN) {
      return { user: FIRST_ADMIN, role: "admin", delegation };
    }
    const users = node.users();
    if (users === null) return NOT_YET;
    const user =
      credentials.kind === "token"
        ? userOfToken(users, credentials.sha256, Date.now())
        : credentials.user;
    if (user === null) return BAD_TOKEN;
    const role = roleOf(users, user);
    const token = credentials.kind === "token" ? credentials.sha256 : undefined;
    if (role !== null) return { user, role, delegation, token };
    return unauthenticated(
      `there is no user ${user}: an administrator can add it with balsa user add ${user} --role write`,
    );
  }

  #refuseNode(id: number | null): Failure | null {
    if (id === null || this.#parts.node.isMember(id)) return null;
    return unauthenticated(
      `the certificate is that of node ${id}, which is not a member of the cluster`,
    );
  }

  #sweep(): void {
    for (const call of this.#calls) this.#check(call);
    // As strangers these connections are closed soon, but can still deliver the reason.
    const isRevoked = ({ credentials, isAdmin }: UserConnection) => {
      const now = this.#callerOf(credentials);
      return "role" in now ? isAdmin && now.role !== "admin" : now.code === "UNAUTHENTICATED";
    };
    for (const socket of this.#connections.take(isRevoked))
      this.strangers.add(socket, socket.bytesRead);
  }

  /** Ends a call whose token has expired, or whose user or node was removed or has another role. */
  #check({ credentials, caller, end }: OpenCall): void {
    const now = this.#callerOf(credentials);
    if ("role" in now && now.role === caller.role && now.user === caller.user) return;
    // A client whose role has changed connects again.
    const why = "role" in now ? CHANGED : now;
    this.audit.write("info", { user: caller.user }, `disconnected: ${why.message}`);
    end(why);
  }
}

/** Where a call comes from. Only nodes, and callers that needed no credentials, may name another client. */
function originOf(
  { user }: Caller,
  credentials: Credentials,
  remote: string,
  relayedFor: string | undefined,
): Pick<Caller, "clientAddress" | "isRelay"> {
  const isTrusted = user === "" || credentials.kind === "delegated";
  if (!isTrusted || relayedFor === undefined) {
    return { clientAddress: clientAddressOf(remote), isRelay: isTrusted };
  }
  // The messages of a relayed call are the client's own.
  return { clientAddress: relayedFor.slice(0, ADDRESS_MAX), isRelay: user === "" };
}

/** Writes a socket's address as clients do: IPv6 in brackets, and IPv4 without the prefix of a dual-stack socket. */
function clientAddressOf(remote: string): string {
  return remote.replace(/^::ffff:(?=\d+\.)/, "").replace(/^([^[]*:.*):(\d+)$/, "[$1]:$2");
}

function unauthenticated(message: string): Failure {
  return failure("UNAUTHENTICATED", message);
}

const NO_CREDENTIALS = unauthenticated(
  "credentials are missing: a token (option token, or BALSA_TOKEN) or a client certificate (tls.cert, or --tls-cert)",
);
const BAD_TOKEN = unauthenticated("the token is unknown, was removed or has expired");
const NOT_YET = failure("UNAVAILABLE", "this node has no database yet, so it knows no users");
const CHANGED = failure("UNAVAILABLE", "the role of the user has changed");
