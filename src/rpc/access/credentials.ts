/**
 * Extracts the credentials of a call from its client certificate or from the API token in its
 * `authorization` header.
 */

import type { CallerIdentity } from "../../tls/identity.ts";
import { hashToken } from "../../tls/token.ts";

export type Credentials =
  | { readonly kind: "none" }
  /** A node certificate. `id` is null if all nodes share the certificate. */
  | { readonly kind: "node"; readonly id: number | null }
  | { readonly kind: "certificate"; readonly user: string }
  | { readonly kind: "token"; readonly sha256: string }
  /**
   * A node acting on behalf of a client, e.g. to forward a write or serve libSQL. Both credentials
   * must be valid.
   */
  | { readonly kind: "delegated"; readonly node: number | null; readonly client: Credentials };

const BEARER = /^Bearer +(\S+) *$/i;
const DELEGATION = /^for:(token|certificate|node):(.+)$/;

/** A token takes precedence over a certificate. */
export function credentialsOf(
  identity: CallerIdentity,
  authorization: string | undefined,
): Credentials {
  const token = BEARER.exec(authorization ?? "")?.[1];
  if (token !== undefined) {
    const client = delegatedBy(token);
    // A delegated credential that does not come from a node is treated as an unknown token.
    if (identity.kind === "node" && client) return { kind: "delegated", node: identity.id, client };
    return { kind: "token", sha256: hashToken(token) };
  }
  if (identity.kind === "node") return { kind: "node", id: identity.id };
  // A certificate that was not issued by Balsa might not identify a user.
  if (identity.kind !== "client" || identity.name === null) return { kind: "none" };
  return { kind: "certificate", user: identity.name };
}

/**
 * Returns the bearer token for calling another node on a client's behalf, or null if the client
 * needed no credentials.
 */
export function delegationOf(credentials: Credentials): string | null {
  switch (credentials.kind) {
    case "none":
      return null;
    case "node":
      return `for:node:${credentials.id ?? "*"}`;
    case "certificate":
      return `for:certificate:${credentials.user}`;
    case "token":
      return `for:token:${credentials.sha256}`;
    case "delegated":
      return delegationOf(credentials.client);
  }
}

/** Returns the hash of the client's token, or null if the client has other credentials. */
export function tokenHashOf(credentials: Credentials): string | null {
  if (credentials.kind === "delegated") return tokenHashOf(credentials.client);
  return credentials.kind === "token" ? credentials.sha256 : null;
}

function delegatedBy(token: string): Credentials | null {
  const [, kind, name = ""] = DELEGATION.exec(token) ?? [];
  if (kind === "token") return { kind, sha256: name };
  if (kind === "certificate") return { kind, user: name };
  return kind === "node" ? { kind, id: name === "*" ? null : Number(name) } : null;
}
