/**
 * Ties a test cluster to the test process: an idle cluster lets the process exit, and a test cannot
 * outlive its runner.
 */

import { subscribe, unsubscribe } from "node:diagnostics_channel";
import type { Socket } from "node:net";
import { clearTimeout, setInterval } from "../std/timers.ts";

/** Published by Node for each outgoing connection. */
const SOCKETS = "net.client.socket";
const WATCH_MS = 500;

export class TestProcess {
  readonly #endpoints: () => readonly string[];
  readonly #onExit: () => void;
  /** Connections from this process to the nodes. */
  readonly #sockets = new Set<Socket>();
  readonly #onSocket = (message: unknown) => {
    const { socket } = message as { readonly socket: Socket };
    socket.once("connect", () => {
      if (!this.#endpoints().includes(`${socket.remoteAddress}:${socket.remotePort}`)) return;
      this.#sockets.add(socket);
      socket.once("close", () => this.#sockets.delete(socket));
    });
  };
  readonly #watch: NodeJS.Timeout;

  /**
   * @param endpoints returns the nodes' addresses
   * @param onExit called if the process exits before `release`
   */
  constructor(endpoints: () => readonly string[], onExit: () => void) {
    this.#endpoints = endpoints;
    this.#onExit = onExit;
    process.once("exit", onExit);
    subscribe(SOCKETS, this.#onSocket);
    const runner = isWorker() ? process.ppid : null;
    this.#watch = setInterval(() => {
      // An idle client does not keep the process alive. Pending calls do, because each has a timer.
      for (const socket of this.#sockets) {
        // A `fetch` socket cannot be recognized until it has written its first byte.
        if (socket.bytesWritten > 0 && !isHttp1(socket)) socket.unref();
      }
      // Otherwise, a hung test would keep running after its runner is killed.
      if (runner !== null && process.ppid !== runner) process.kill(process.pid, "SIGKILL");
    }, WATCH_MS).unref();
  }

  /** Removes the hooks once the cluster has stopped. */
  release(): void {
    process.removeListener("exit", this.#onExit);
    unsubscribe(SOCKETS, this.#onSocket);
    clearTimeout(this.#watch);
  }
}

/**
 * Whether this is a test runner's child process. node:test sets a variable, and Vitest and Jest
 * open an IPC channel.
 */
function isWorker(): boolean {
  return process.env["NODE_TEST_CONTEXT"] !== undefined || process.connected === true;
}

/**
 * Whether the socket belongs to `fetch` or node:http, which already let the process exit when no
 * request is open.
 */
function isHttp1(socket: Socket): boolean {
  const symbols = Object.getOwnPropertySymbols(socket);
  const isFetch = symbols.some(({ description }) => description === "parser");
  return isFetch || ("parser" in socket && socket.parser !== null);
}
