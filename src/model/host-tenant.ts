/**
 * Recognizes libSQL requests that name their database as Turso and libsql-server expect it: in the
 * first label of the host, or in a header (docs/decisions/network.md#tenants-in-host-names).
 */

/** The first label of a host name that is not one of the cluster's own. */
export interface HostTenant {
  readonly host: string;
  readonly name: string;
  /**
   * True if the rest of the host is one of the cluster's names. Otherwise the host may be an alias
   * of the cluster, so a path overrides it.
   */
  readonly isCertain: boolean;
}

export const NAMESPACE_HEADERS = ["x-namespace", "x-namespace-bin"];
export const NAMESPACE_REFUSAL = "the x-namespace header is not supported: use the path /db/NAME/";

/** Returns the host of HOST or HOST:PORT in lower case, without brackets or a final dot. */
export function hostNameOf(address: string): string {
  const [, bracketed, plain] = /^(?:\[(.+)\]|([^:]+?)\.?)(?::\d*)?$/.exec(address) ?? [];
  return (bracketed ?? plain ?? "").toLowerCase();
}

/**
 * Returns null if the address cannot name a tenant.
 * @param ownAddresses lists the cluster's hosts, with or without a port
 */
export function tenantOf(address: string, ownAddresses: () => string[]): HostTenant | null {
  const host = hostNameOf(address);
  const [, name = "", rest = ""] = /^([^.]+)\.(.+)$/.exec(host) ?? [];
  if (name === "" || /^[\d.]+$|:/.test(host)) return null;
  const own = ["localhost", ...ownAddresses().map(hostNameOf)];
  // With a DNS search list, db-1 and db-1.example.com are one host.
  if (own.some((one) => one === host || one.startsWith(`${host}.`))) return null;
  if (own.includes(rest)) return { host, name, isCertain: true };
  // Under a wildcard, the first label alone can be a tenant's, whatever the nodes are called.
  const hasWildcard = own.some((one) => /^\*?\./.test(one) && host.endsWith(one.replace("*", "")));
  const isOwn = own.some((one) => host.startsWith(`${one}.`) && !(hasWildcard && one === name));
  return isOwn ? null : { host, name, isCertain: false };
}
