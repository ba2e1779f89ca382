/**
 * Checks the Host header of requests without TLS.
 *
 * A web page can point its own name at a node's address (DNS rebinding), and the browser then lets it read the answers.
 * Such a request still carries the page's name. With TLS, the node's certificate would not match that name.
 */

import { isIP } from "node:net";
import { hostname } from "node:os";

/** `names`: besides IP addresses, `localhost` and this machine's name. `.example.com` allows its subdomains, `*` any name. */
export function isAllowedHost(header: string | undefined, names: readonly string[]): boolean {
  // Browsers always send it; health checks with HTTP/1.0 may not.
  if (header === undefined) return true;
  const [, bracketed, plain] = /^(?:\[(.+)\]|([^:]+?)\.?)(?::\d*)?$/.exec(header) ?? [];
  const host = (bracketed ?? plain ?? "").toLowerCase();
  if (isIP(host) !== 0) return true;
  return ["localhost", ".localhost", hostname(), ...names].some((given) => {
    const name = given.toLowerCase();
    return name === "*" || (name.startsWith(".") ? host.endsWith(name) : host === name);
  });
}
