/**
 * Validates the Host header of requests that do not use TLS.
 *
 * A web page can point its own domain at a node's address (DNS rebinding), and the browser then
 * lets it read the responses. Such a request still carries the page's domain. With TLS, the node's
 * certificate would not match that domain.
 */

import { isIP } from "node:net";
import { hostname } from "node:os";
import { hostNameOf } from "../../model/host-tenant.ts";

/**
 * @param names host names to allow in addition to IP addresses, `localhost` and this machine's
 *   name. `.example.com` allows all subdomains, and `*` allows any name.
 */
export function isAllowedHost(header: string | undefined, names: readonly string[]): boolean {
  // Browsers always send the header, but HTTP/1.0 health checks may not.
  if (header === undefined) return true;
  const host = hostNameOf(header);
  if (isIP(host) !== 0) return true;
  return ["localhost", ".localhost", hostname(), ...names].some((given) => {
    const name = given.toLowerCase();
    return name === "*" || (name.startsWith(".") ? host.endsWith(name) : host === name);
  });
}
