/**
 * Resolves host names for all of Balsa's connections, so that slow DNS delays only the first
 * connection to a host.
 *
 * The system resolver cannot be cancelled, and Node runs only two lookups at a time. If each
 * connection attempt started its own, the lookups of one unresponsive name would pile up ahead of
 * all others. See docs/decisions/network.md#slow-networks.
 */

import dns, { type LookupAddress } from "node:dns";
import { isIP, type LookupFunction } from "node:net";
import { clearTimeout, setTimeout } from "./timers.ts";

/** How long to wait for a lookup before using the host's previous addresses. */
const FRESH_MS = 200;

export const SLOW_LOOKUP = "DNS has not answered";

type Addresses = readonly [LookupAddress, ...LookupAddress[]];

interface Host {
  /**
   * The result of the last successful lookup, or null if there was none or the name has since been
   * deleted.
   */
  addresses: Addresses | null;
  /** The result of the lookup in progress, or the previous addresses if that lookup is slow. */
  pending: Promise<Addresses> | null;
  /** Whether the last lookup got no answer. */
  isUnanswered: boolean;
}

const hosts = new Map<string, Host>();
/**
 * Unanswered names are retried one at a time, which leaves one of Node's two lookups for other
 * names.
 */
let retries: Promise<unknown> = Promise.resolve();

/**
 * Returns a host's addresses. Concurrent calls share a lookup, and its result is kept even if the
 * callers have given up.
 */
export function resolveHost(name: string): Promise<Addresses> {
  const family = isIP(name);
  if (family !== 0) return Promise.resolve([{ address: name, family }]);
  const host = hosts.get(name) ?? { addresses: null, pending: null, isUnanswered: false };
  hosts.set(name, host);
  host.pending ??= new Promise((resolve, reject) => {
    const timer = setTimeout(() => host.addresses !== null && resolve(host.addresses), FRESH_MS);
    const run = () =>
      refresh(name, host)
        .finally(() => {
          clearTimeout(timer);
          host.pending = null;
        })
        .then(resolve, reject);
    if (host.isUnanswered) retries = retries.then(run);
    else void run();
  });
  return host.pending;
}

async function refresh(name: string, host: Host): Promise<Addresses> {
  try {
    host.addresses = (await dns.promises.lookup(name, { all: true })) as unknown as Addresses;
    host.isUnanswered = false;
  } catch (error) {
    host.isUnanswered = (error as NodeJS.ErrnoException).code === "EAI_AGAIN";
    if (!host.isUnanswered) host.addresses = null;
    if (host.addresses === null) throw error;
  }
  return host.addresses;
}

/** `resolveHost` as the `lookup` option of `net.connect`. */
export const lookup: LookupFunction = (name, { all }, done) => {
  resolveHost(name).then(
    (found) => (all ? done(null, [...found]) : done(null, found[0].address, found[0].family)),
    (error) => done(error, []),
  );
};

/**
 * Explains why connecting to HOST:PORT timed out if it is still waiting for DNS, and returns null
 * otherwise.
 */
export function explainSlowLookup(address: string): string | null {
  const name = hostOf(address);
  const host = hosts.get(name);
  const isWaiting = host !== undefined && host.pending !== null && host.addresses === null;
  return isWaiting ? `${SLOW_LOOKUP} for ${name}` : null;
}

/** Returns the host of HOST:PORT, without the brackets of an IPv6 address. */
export function hostOf(address: string): string {
  return address.slice(0, address.lastIndexOf(":")).replace(/^\[|\]$/g, "");
}
