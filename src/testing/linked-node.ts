/**
 * A node process that reaches the other nodes through a `Network`, for test clusters and
 * `balsa cluster`.
 */

import { NodeProcess, type NodeProcessOptions } from "../server/node-process.ts";
import type { Network } from "./network.ts";

const ENDING: readonly NodeJS.Signals[] = ["SIGKILL", "SIGTERM", "SIGINT"];

/** A node whose links refuse connections while its process is not running. */
export class LinkedNode extends NodeProcess {
  readonly #network: Network | null;
  /** Whether the process has received SIGSTOP and no SIGCONT since. */
  isPaused = false;
  /** Whether the process has received a signal that terminates it. */
  isEnding = false;

  /**
   * @param network null to connect to the other nodes directly
   * @param temporary a directory that the node removes if this process is killed
   */
  constructor(
    options: NodeProcessOptions,
    network: Network | null,
    temporary: string | null = null,
  ) {
    const links = network?.environment(options.id, options.env?.["NODE_OPTIONS"], temporary);
    super({ ...options, env: { ...options.env, ...links } });
    this.#network = network;
  }

  override start(more: readonly string[] = []): void {
    if (this.pid !== null) return;
    super.start(more);
    // The network is gone once the cluster has stopped.
    const listening = (isListening: boolean) => {
      this.#network?.listening(this.id, isListening).catch(() => undefined);
    };
    listening(true);
    this.isPaused = false;
    this.isEnding = false;
    void this.exited.then(() => listening(false));
  }

  override signal(signal: NodeJS.Signals): void {
    super.signal(signal);
    if (signal === "SIGSTOP" || signal === "SIGCONT") this.isPaused = signal === "SIGSTOP";
    if (ENDING.includes(signal)) this.isEnding = true;
  }

  /** Whether the process is running and is neither paused nor about to exit. */
  get isUp(): boolean {
    return this.pid !== null && !this.isPaused && !this.isEnding;
  }
}
