/** Identifies the other end of a connection by its certificate, and decides whether it may connect. */

import type { X509Certificate } from "node:crypto";
import type { Socket } from "node:net";
import { TLSSocket } from "node:tls";
import { explainCertificate } from "./explain.ts";

export type CallerIdentity =
  /** A connection without TLS. */
  | { readonly kind: "plain" }
  | { readonly kind: "no certificate" }
  | { readonly kind: "bad certificate"; readonly reason: string }
  /** `id` null: the certificate is for every node. */
  | { readonly kind: "node"; readonly id: number | null }
  /** `name` is empty in a certificate that `balsa cert` has not made. */
  | { readonly kind: "client"; readonly name: string };

/** `node`: everything that only nodes send each other, such as Raft messages and snapshots. */
export type Endpoint = "client" | "node";

// The role is a URI in the certificate: balsa://*/node/2, balsa://*/node/*, balsa://*/client/app.
// The star in the first place stands for every cluster whose nodes trust the CA.
const PREFIX = "URI:balsa://*/";
const ROLE = /^(?<kind>node|client)\/(?<name>[A-Za-z0-9._-]+|\*)$/;

export function nodeRole(id: number): string {
  return `balsa://*/node/${id}`;
}

export function clientRole(name: string): string {
  return `balsa://*/client/${name}`;
}

/** @param socket if it uses TLS, after the handshake */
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

/** @param names as X509Certificate lists them: `DNS:db-1, IP Address:10.0.0.1, URI:…` */
export function roleOf(names: string | undefined): CallerIdentity {
  // Node quotes a name that contains a comma, and might so look like two.
  const isSafe = names !== undefined && !names.includes('"');
  const roles = (isSafe ? names.split(", ") : []).filter((name) => name.startsWith(PREFIX));
  const groups =
    roles.length === 1 ? ROLE.exec(roles[0]?.slice(PREFIX.length) ?? "")?.groups : null;
  const { kind, name = "" } = groups ?? {};
  if (kind !== "node") return { kind: "client", name };
  if (name === "*") return { kind: "node", id: null };
  return /^[1-9][0-9]{0,14}$/.test(name)
    ? { kind: "node", id: Number(name) }
    : { kind: "client", name: "" };
}

/** The host names and IP addresses for which a certificate is valid. */
export function hostsOf({ subjectAltName = "" }: X509Certificate): string[] {
  return subjectAltName.split(", ").flatMap((name) => {
    const [, kind, host = ""] = /^(DNS|IP Address):(.*)$/.exec(name) ?? [];
    if (kind === undefined) return [];
    return host.includes(":") ? new URL(`http://[${host}]`).hostname.slice(1, -1) : host;
  });
}

/**
 * Why a connection is refused; empty if it is accepted. Clients need no certificate: who they are is not checked yet.
 * @param allowsPlain the operator accepts connections without TLS
 */
export function refusalOf(
  endpoint: Endpoint,
  identity: CallerIdentity,
  allowsPlain: boolean,
): string {
  switch (identity.kind) {
    case "plain":
      if (allowsPlain) return "";
      return endpoint === "node"
        ? "this node accepts only TLS connections: start the other one with --tls-cert, --tls-key and --tls-ca"
        : "this node accepts only TLS connections: connect with the option tls, or --tls-ca";
    case "bad certificate":
      return `the certificate that was sent is not accepted: ${identity.reason}`;
    case "no certificate":
      return endpoint === "node" ? `no certificate was sent, and ${ONLY_NODES}` : "";
    case "client": {
      const owner = identity.name === "" ? "no node's" : `that of client ${identity.name}`;
      return endpoint === "node"
        ? `the certificate that was sent is ${owner}, and ${ONLY_NODES}`
        : "";
    }
    case "node":
      return "";
  }
}

const ONLY_NODES = "only nodes may connect here: they need a certificate from balsa cert --nodes";

/** Why the other end cannot be the node with this id; empty if it can. */
export function mismatchOf(identity: CallerIdentity, id: number): string {
  if (identity.kind !== "node" || identity.id === null || identity.id === id) return "";
  return `node ${id} uses the certificate of node ${identity.id}`;
}
