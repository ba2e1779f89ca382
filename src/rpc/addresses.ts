/**
 * Parses and formats HOST:PORT addresses, and checks whether they are reachable from other
 * machines.
 */

import { BalsaError } from "../model/errors.ts";

export interface Address {
  /** A host name, an IPv4 address, or an IPv6 address without brackets. */
  readonly host: string;
  /** A port from 0 to 65535. When listening, 0 selects a free port. */
  readonly port: number;
}

/** The limit of DNS. */
const HOST_LENGTH_MAX = 254;
const NAME = "(?<name>[A-Za-z0-9._-]+)";
const BRACKETED = "\\[(?<v6>[0-9A-Fa-f:.]+(?:%[A-Za-z0-9._-]+)?)\\]";
const SHAPE = new RegExp(`^(?:${NAME}|${BRACKETED}):(?<port>[0-9]{1,5})$`);

/**
 * Parses an address such as `127.0.0.1:4001`, `db-1:4001` or `[::1]:4001`.
 * @throws BalsaError INVALID_ARGUMENT if the address is malformed
 */
export function parseAddress(text: string): Address {
  const groups = SHAPE.exec(text)?.groups;
  const host = groups?.["v6"] ?? groups?.["name"];
  const port = Number(groups?.["port"]);
  if (host === undefined || host.length > HOST_LENGTH_MAX || port > 65_535) {
    const message = `invalid address "${text}": expected HOST:PORT, such as 127.0.0.1:4001 or [::1]:4001`;
    throw new BalsaError("INVALID_ARGUMENT", message, { facts: { address: text } });
  }
  return { host, port };
}

/** The inverse of `parseAddress`. */
export function formatAddress({ host, port }: Address): string {
  return host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`;
}

/**
 * Whether the host is reachable only from this machine. The only name accepted is `localhost`;
 * others may resolve anywhere.
 */
export function isLoopback(host: string): boolean {
  if (host.toLowerCase() === "localhost" || host === "::1") return true;
  return /^(::ffff:)?127(\.[0-9]{1,3}){3}$/i.test(host);
}

export interface Exposure {
  readonly listen: Address;
  readonly advertise: Address;
  /** Whether the operator has opted in to running without TLS. */
  readonly insecure: boolean;
}

/**
 * Checks that a node without TLS uses only loopback addresses, unless `--insecure` is given.
 * @throws BalsaError REFUSED with a message that explains the fix
 */
export function checkExposure({ listen, advertise, insecure }: Exposure): void {
  if (insecure) return;
  const [what, address] = isLoopback(listen.host) ? ["advertise", advertise] : ["listen", listen];
  if (isLoopback(address.host)) return;
  const text = formatAddress(address);
  const message =
    `refusing to ${what} on ${text} without TLS, because other machines can reach it. Create certificates with ` +
    "balsa cert and pass them with --tls-cert, --tls-key and --tls-ca, use a loopback address such as 127.0.0.1, or " +
    "pass --insecure if the network is private and trusted";
  throw new BalsaError("REFUSED", message, { facts: { [what]: text } });
}
