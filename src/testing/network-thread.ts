/**
 * The worker thread of a test cluster's network. It owns the links between nodes and changes them
 * on request.
 */

import { parentPort } from "node:worker_threads";
import { LinkProxy } from "./link-proxy.ts";

/** A link from one node to another, identified by their IDs. */
export interface LinkEnds {
  readonly from: number;
  readonly to: number;
}

export interface LinkState {
  readonly isCut?: boolean;
  readonly delayMs?: number;
  readonly stallChance?: number;
}

export type NetworkCommand =
  /** `port` is the port that `to` listens on. The response contains the link's port. */
  | { readonly kind: "open"; readonly port: number }
  | { readonly kind: "change"; readonly state: LinkState }
  | { readonly kind: "reset" }
  /** Refuses new connections, or accepts them again. */
  | { readonly kind: "refuse" }
  | { readonly kind: "accept" };

export interface NetworkRequest {
  readonly id: number;
  readonly links: readonly LinkEnds[];
  readonly command: NetworkCommand;
}

export interface NetworkAnswer {
  readonly id: number;
  /** Ports of the links, in the order of the request. */
  readonly ports: readonly number[];
  /** Null if the command succeeded. */
  readonly error: string | null;
}

const links = new Map<string, LinkProxy>();

async function execute({ from, to }: LinkEnds, command: NetworkCommand): Promise<number> {
  const name = `${from} ${to}`;
  const link = links.get(name) ?? (await LinkProxy.listen());
  links.set(name, link);
  switch (command.kind) {
    case "open":
      link.target = command.port;
      break;
    case "change":
      change(link, command.state);
      break;
    case "reset":
      link.reset();
      break;
    case "refuse":
      link.refuse();
      break;
    case "accept":
      await link.accept();
      break;
  }
  return link.port;
}

function change(link: LinkProxy, { isCut, delayMs, stallChance }: LinkState): void {
  if (delayMs !== undefined) link.delayMs = delayMs;
  if (stallChance !== undefined) link.stallChance = stallChance;
  if (isCut === true) link.cut();
  if (isCut === false) link.heal();
}

parentPort?.on("message", async ({ id, links: ends, command }: NetworkRequest) => {
  const answer = (ports: readonly number[], error: string | null): void => {
    parentPort?.postMessage({ id, ports, error } satisfies NetworkAnswer);
  };
  try {
    // Change the links concurrently to minimize the time for which a partition is incomplete.
    answer(await Promise.all(ends.map((link) => execute(link, command))), null);
  } catch (error) {
    answer([], `${error}`);
  }
});
