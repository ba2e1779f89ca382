/** Puts proxies between clients and nodes, so that tests can partition clients too. */

import type { NodeProcess } from "../../../src/server/node-process.ts";
import { LinkProxy } from "../../../src/testing/link-proxy.ts";

export class ClientLinks {
  readonly #links: ReadonlyMap<number, LinkProxy>;

  private constructor(links: ReadonlyMap<number, LinkProxy>) {
    this.#links = links;
  }

  static async open(nodes: readonly NodeProcess[]): Promise<ClientLinks> {
    const links = new Map<number, LinkProxy>();
    for (const { id, endpoint } of nodes) {
      const link = await LinkProxy.listen();
      link.target = Number(endpoint.split(":").at(-1));
      links.set(id, link);
    }
    return new ClientLinks(links);
  }

  /** @throws RangeError if there is no such node */
  to(id: number): LinkProxy {
    const link = this.#links.get(id);
    if (link === undefined) throw new RangeError(`no node ${id}`);
    return link;
  }

  /** Returns the endpoints at which clients reach these nodes. */
  endpoints(ids: readonly number[] = [...this.#links.keys()]): string[] {
    return ids.map((id) => `127.0.0.1:${this.to(id).port}`);
  }

  heal(): void {
    for (const link of this.#links.values()) link.heal();
  }

  async close(): Promise<void> {
    await Promise.all([...this.#links.values()].map((link) => link.close()));
  }
}
