/** Parses and formats addresses, HOST:PORT, and checks which ones are reachable from other machines. */

import { BalsaError } from "../model/errors.ts";

export interface Address {
  /** A name, an IPv4 address, or an IPv6 address without its brackets. */
  readonly host: string;
  /** 0 to 65535; 0 asks for a free one when listening. */
  readonly port: number;
}

const NAME = "(?<name>[A-Za-z0-9._-]+)";
const BRACKETED = "\\[(?<v6>[0-9A-Fa-f:.]+(?:%[A-Za-z0-9._-]+)?)\\]";
const SHAPE = new RegExp(`^(?:${NAME}|${BRACKETED}):(?<port>[0-9]{1,5})$`);

/** `127.0.0.1:4001`, `db-1:4001`, `[::1]:4001`. @throws BalsaError INVALID_ARGUMENT that shows how to write it. */
export function parseAddress(text: string): Address {
  const groups = SHAPE.exec(text)?.groups;
  const host = groups?.["v6"] ?? groups?.["name"];
  const port = Number(groups?.["port"]);
  if (host === undefined || port > 65_535) {
    const message = `"${text}" is not HOST:PORT, such as 127.0.0.1:4001, or [::1]:4001 for IPv6`;
    throw new BalsaError("INVALID_ARGUMENT", message, { facts: { address: text } });
  }
  return { host, port };
}

/** The inverse of `parseAddress`. */
export function formatAddress({ host, port }: Address): string {
  return host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`;
}

/** True for what only this machine can reach. Of names only `localhost` counts: others may resolve to anything. */
export function isLoopback(host: string): boolean {
  if (host.toLowerCase() === "localhost" || host === "::1") return true;
  return /^(::ffff:)?127(\.[0-9]{1,3}){3}$/i.test(host);
}

export interface Exposure {
  readonly listen: Address;
  readonly advertise: Address;
  /** The operator has accepted a network without TLS. */
  readonly insecure: boolean;
}

/**
 * For a node without TLS: refuses addresses beyond loopback unless `--insecure` is given.
 * @throws BalsaError REFUSED that names the fix
 */
export function checkExposure({ listen, advertise, insecure }: Exposure): void {
  if (insecure) return;
  const [what, address] = isLoopback(listen.host) ? ["advertise", advertise] : ["listen", listen];
  if (isLoopback(address.host)) return;
  const text = formatAddress(address);
  const message =
    `refusing to ${what} on ${text} without TLS, because other machines can reach it. Make certificates with ` +
    "balsa cert and give them by --tls-cert, --tls-key and --tls-ca; or use a loopback address such as 127.0.0.1, or " +
    "--insecure if the network is closed to everyone else";
  throw new BalsaError("REFUSED", message, { facts: { [what]: text } });
}
