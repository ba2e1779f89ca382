/**
 * The failure buttons of `balsa cluster`, which act on the test kit's node processes and network.
 */

import { connect } from "node:net";
import type { FaultButtons } from "../console/development-console.ts";
import type { FaultAction, Playground } from "../console/protocol.ts";
import { BalsaError } from "../model/errors.ts";
import { parseAddress } from "../rpc/addresses.ts";
import type { LinkedNode } from "../testing/linked-node.ts";
import type { Network } from "../testing/network.ts";

export interface NodeFaultsParts {
  readonly nodes: readonly LinkedNode[];
  readonly network: Network;
  start(node: LinkedNode): void;
  /** Prints a line in the terminal. */
  report(text: string): void;
}

/** How often the port of a stopped node is probed. */
const PROBE_MS = 200;

export class NodeFaults implements FaultButtons {
  readonly #parts: NodeFaultsParts;
  readonly #isolated = new Set<number>();
  /** The nodes that a button has stopped and not started again. */
  readonly #stopped = new Set<number>();
  /** The nodes that are running because the user started them with `balsa serve`. */
  readonly #external = new Set<number>();
  readonly #probes = new Map<number, NodeJS.Timeout>();
  /** The most recent action. Actions run one at a time. */
  #acting: Promise<unknown> = Promise.resolve();
  #isClosed = false;

  constructor(parts: NodeFaultsParts) {
    this.#parts = parts;
  }

  state(): Playground["nodes"] {
    return this.#parts.nodes.map(({ id, pid, isPaused }) => {
      const isRunning = pid !== null || this.#external.has(id);
      const process = !isRunning ? "stopped" : pid !== null && isPaused ? "paused" : "running";
      return { id, process, isolated: this.#isolated.has(id) };
    });
  }

  hasStopped(id: number): boolean {
    return this.#stopped.has(id);
  }

  /**
   * @throws BalsaError REFUSED if `balsa cluster` does not control the node, or the node is not in
   *   a state for the action
   */
  act(id: number, action: FaultAction): Promise<void> {
    const result = this.#acting.then(() => this.#act(id, action));
    this.#acting = result.catch(() => {});
    return result;
  }

  /**
   * Watches the port of a node that has exited. If the user starts the node by hand, its links must
   * accept connections again.
   */
  exited(id: number): void {
    const node = this.#parts.nodes.find((one) => one.id === id);
    clearTimeout(this.#probes.get(id));
    if (node === undefined || node.pid !== null || this.#isClosed) return;
    const probe = async () => {
      const isListening = await accepts(node.endpoint);
      if (node.pid !== null || this.#isClosed) return;
      if (isListening !== this.#external.has(id)) {
        this.#external[isListening ? "add" : "delete"](id);
        this.#parts.network.listening(id, isListening).catch(() => {});
      }
      this.exited(id);
    };
    this.#probes.set(id, setTimeout(probe, PROBE_MS).unref());
  }

  /**
   * Refuses further actions, and reconnects and resumes the nodes so that they can stop cleanly.
   */
  async close(): Promise<void> {
    this.#isClosed = true;
    for (const node of this.#parts.nodes) node.signal("SIGCONT");
    await this.#parts.network.heal();
  }

  async #act(id: number, action: FaultAction): Promise<void> {
    const { nodes, network, start, report } = this.#parts;
    const node = nodes.find((one) => one.id === id);
    if (this.#isClosed) throw new BalsaError("REFUSED", "the cluster is stopping");
    if (node === undefined || (this.#external.has(id) && action !== "heal")) {
      throw new BalsaError(
        "REFUSED",
        `balsa cluster did not start node ${id}, so it cannot ${action} it`,
      );
    }
    if (action === "pause" && node.pid === null) {
      throw new BalsaError("REFUSED", `node ${id} is not running: restart it first`);
    }
    report(`console: ${action} node ${id}`);
    switch (action) {
      case "kill":
        this.#stopped.add(id);
        return node.kill();
      case "restart":
        this.#stopped.add(id);
        await node.stop();
        this.#stopped.delete(id);
        if (!this.#isClosed) start(node);
        return;
      case "pause":
      case "resume":
        return node.signal(action === "pause" ? "SIGSTOP" : "SIGCONT");
      case "isolate":
      case "heal": {
        const isCut = action === "isolate";
        this.#isolated[isCut ? "add" : "delete"](id);
        // A link to another isolated node stays cut.
        const links = network.links(
          (from, to) =>
            (from === id || to === id) &&
            isCut === (this.#isolated.has(from) || this.#isolated.has(to)),
        );
        return network.change(links, { isCut });
      }
    }
  }
}

function accepts(endpoint: string): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(parseAddress(endpoint), () => {
      socket.destroy();
      resolve(true);
    });
    socket.unref().on("error", () => resolve(false));
  });
}
