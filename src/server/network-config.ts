/** Checks the addresses at which a node listens and is reached. */

import { BalsaError } from "../model/errors.ts";
import { type Address, checkExposure, formatAddress, parseAddress } from "../rpc/addresses.ts";
import type { TlsOptions } from "../tls/credentials.ts";

/** The validated network settings of a node. */
export interface NetworkConfig {
  readonly listen: Address;
  readonly advertise: Address;
  /** If omitted, connections are not encrypted. */
  readonly tls?: TlsOptions;
  /** Whether to accept connections without TLS, even from other hosts. */
  readonly insecure: boolean;
  /** Host names that HTTP clients may use when they connect without TLS. */
  readonly allowedHosts: readonly string[];
}

export interface NetworkOptions {
  /** The HOST:PORT to listen on. */
  readonly listen: string;
  /** Defaults to `listen`, or to `listed` if `listen` is a wildcard such as 0.0.0.0. */
  readonly advertise?: string | undefined;
  /** This node's HOST:PORT in the peer list. */
  readonly listed?: string | undefined;
  readonly tls?: TlsOptions | undefined;
  /** Host names to allow in addition to those in `listen`, `advertise` and `listed`. */
  readonly allowedHosts?: readonly string[] | undefined;
  readonly insecure: boolean;
}

/**
 * Validates the network options and applies their defaults.
 * @throws BalsaError INVALID_ARGUMENT or REFUSED
 */
export function checkNetwork(options: NetworkOptions): NetworkConfig {
  const { tls, insecure } = options;
  const listen = parseAddress(options.listen);
  const reachable = isWildcard(listen) ? options.listed : undefined;
  const advertise = parseAddress(options.advertise ?? reachable ?? options.listen);
  if (tls === undefined) checkExposure({ listen, advertise, insecure });
  if (isWildcard(advertise)) {
    const text = formatAddress(advertise);
    const message = `no other node can connect to ${text}: set --advertise to the address that other nodes should use`;
    throw new BalsaError("INVALID_ARGUMENT", message);
  }
  const listed = options.listed === undefined ? [] : [parseAddress(options.listed).host];
  const allowedHosts = [listen.host, advertise.host, ...listed, ...(options.allowedHosts ?? [])];
  return { listen, advertise, insecure, allowedHosts, ...(tls === undefined ? {} : { tls }) };
}

/** Whether this is a wildcard address, which can be bound but not connected to. */
export function isWildcard({ host }: Address): boolean {
  return /^(0\.0\.0\.0|[:0]*)$/.test(host);
}
