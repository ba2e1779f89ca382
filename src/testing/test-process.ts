/** Ties a test cluster to the process of the test: an idle cluster lets it end, and a test does not outlive its runner. */

import { subscribe, unsubscribe } from "node:diagnostics_channel";
import type { Socket } from "node:net";
import { clearTimeout, setInterval } from "../std/timers.ts";

/** Published by Node for each outgoing connection. */
const SOCKETS = "net.client.socket";
const WATCH_MS = 500;

export class TestProcess {
  readonly #endpoints: () => readonly string[];
  readonly #onExit: () => void;
  /** Connections of this process to the nodes. */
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

  /** @param endpoints of the nodes. @param onExit called when the process ends before `release` */
  constructor(endpoints: () => readonly string[], onExit: () => void) {
    this.#endpoints = endpoints;
    this.#onExit = onExit;
    process.once("exit", onExit);
    subscribe(SOCKETS, this.#onSocket);
    const runner = isWorker() ? process.ppid : null;
    this.#watch = setInterval(() => {
      // An idle client does not keep the process alive. Pending calls do, because each has a timer.
      for (const socket of this.#sockets) {
        // Before its first byte, a socket of `fetch` cannot be recognized.
        if (socket.bytesWritten > 0 && !isHttp1(socket)) socket.unref();
      }
      // A hanging test would outlive its killed test runner.
      if (runner !== null && process.ppid !== runner) process.kill(process.pid, "SIGKILL");
    }, WATCH_MS).unref();
  }

  /** The cluster is stopped. */
  release(): void {
    process.removeListener("exit", this.#onExit);
    unsubscribe(SOCKETS, this.#onSocket);
    clearTimeout(this.#watch);
  }
}

/** Whether this is a child process of a test runner: of node:test, or one with a channel, as of vitest and jest. */
function isWorker(): boolean {
  return process.env["NODE_TEST_CONTEXT"] !== undefined || process.connected === true;
}

/** Whether `fetch` or node:http uses it. They let the process end by themselves when no request is open. */
function isHttp1(socket: Socket): boolean {
  const symbols = Object.getOwnPropertySymbols(socket);
  const isFetch = symbols.some(({ description }) => description === "parser");
  return isFetch || ("parser" in socket && socket.parser !== null);
}
