/** Identifies the peer of a connection by its certificate, and decides whether it may connect. */

import type { X509Certificate } from "node:crypto";
import type { Socket } from "node:net";
import { TLSSocket } from "node:tls";
import { explainCertificate } from "./explain.ts";

export type CallerIdentity =
  /** A connection without TLS. */
  | { readonly kind: "plain" }
  | { readonly kind: "no certificate" }
  | { readonly kind: "bad certificate"; readonly reason: string }
  /** `id` is null for a wildcard certificate, which any node may use. */
  | { readonly kind: "node"; readonly id: number | null }
  /** `name` is null if the certificate was not issued by `balsa cert`. */
  | { readonly kind: "client"; readonly name: string | null };

/**
 * The kind of service being accessed. `node` covers all node-to-node traffic, such as Raft messages
 * and snapshots.
 */
export type Endpoint = "client" | "node";

// The role is a URI in the certificate: balsa://*/node/2, balsa://*/node/*, balsa://*/client/app.
// The first asterisk matches any cluster whose nodes trust the CA.
const PREFIX = "URI:balsa://*/";
const ROLE = /^(?<kind>node|client)\/(?<name>[A-Za-z0-9._-]+|\*)$/;

export function nodeRole(id: number): string {
  return `balsa://*/node/${id}`;
}

export function clientRole(name: string): string {
  return `balsa://*/client/${name}`;
}

/** Identifies the peer of a socket. A TLS socket must have completed its handshake. */
export function identityOf(socket: Socket): CallerIdentity {
  if (!(socket instanceof TLSSocket)) return { kind: "plain" };
  const certificate = socket.getPeerX509Certificate();
  if (certificate === undefined) return { kind: "no certificate" };
  if (!socket.authorized) {
    const reason = explainCertificate(`${socket.authorizationError}`);
    return { kind: "bad certificate", reason };
  }
  return roleOf(certificate.subjectAltName);
}

/**
 * Extracts the role from subject alternative names, as formatted by Node:
 * `DNS:db-1, IP Address:10.0.0.1, URI:…`.
 */
export function roleOf(names: string | undefined): CallerIdentity {
  // Node quotes names that contain a comma. Splitting such a name could forge a role.
  const isSafe = names !== undefined && !names.includes('"');
  const roles = (isSafe ? names.split(", ") : []).filter((name) => name.startsWith(PREFIX));
  const groups =
    roles.length === 1 ? ROLE.exec(roles[0]?.slice(PREFIX.length) ?? "")?.groups : null;
  const { kind, name = null } = groups ?? {};
  if (kind !== "node" || name === null) return { kind: "client", name };
  if (name === "*") return { kind: "node", id: null };
  return /^[1-9][0-9]{0,14}$/.test(name)
    ? { kind: "node", id: Number(name) }
    : { kind: "client", name: null };
}

/** Returns the host names and IP addresses for which a certificate is valid. */
export function hostsOf({ subjectAltName = "" }: X509Certificate): string[] {
  return subjectAltName.split(", ").flatMap((name) => {
    const [, kind, host = ""] = /^(DNS|IP Address):(.*)$/.exec(name) ?? [];
    if (kind === undefined) return [];
    return host.includes(":") ? new URL(`http://[${host}]`).hostname.slice(1, -1) : host;
  });
}

/**
 * Returns the reason to refuse a connection, or null to accept it.
 * Clients do not need a certificate here, because they are authenticated later.
 * @param allowsPlain whether connections without TLS are allowed
 */
export function refusalOf(
  endpoint: Endpoint,
  identity: CallerIdentity,
  allowsPlain: boolean,
): string | null {
  switch (identity.kind) {
    case "plain":
      if (allowsPlain) return null;
      return endpoint === "node"
        ? "this node accepts only TLS connections: start the connecting node with --tls-cert, --tls-key and --tls-ca"
        : "this node accepts only TLS connections: connect with the tls option or --tls-ca, or with https://";
    case "bad certificate":
      return `the presented certificate was rejected: ${identity.reason}`;
    case "no certificate":
      return endpoint === "node" ? `no certificate was sent, and ${ONLY_NODES}` : null;
    case "client": {
      const owner =
        identity.name === null ? "does not belong to a node" : `belongs to client ${identity.name}`;
      return endpoint === "node" ? `the certificate ${owner}, and ${ONLY_NODES}` : null;
    }
    case "node":
      return null;
  }
}

const ONLY_NODES = "only nodes may connect here: they need a certificate from balsa cert --nodes";

/**
 * Returns an error message if the peer presented the certificate of a node other than `id`, or null
 * otherwise.
 */
export function mismatchOf(identity: CallerIdentity, id: number): string | null {
  if (identity.kind !== "node" || identity.id === null || identity.id === id) return null;
  return `node ${id} uses the certificate of node ${identity.id}`;
}
