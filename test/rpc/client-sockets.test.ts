/** Tests the cleanup of dead client connections that Node.js has left open. */

import { EventEmitter } from "node:events";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { ClientSockets } from "../../src/rpc/client-sockets.ts";

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

class FakeSocket extends EventEmitter {
  bytesRead = 0;
  readonly destroy = vi.fn();
}

test("a connection that does not answer pings is closed, while a live one stays open", () => {
  const sockets = new ClientSockets();
  const [live, dead] = [new FakeSocket(), new FakeSocket()];
  for (const socket of [live, dead]) sockets.add(socket);
  for (let pings = 10; pings > 0; pings -= 1) {
    vi.advanceTimersByTime(30_000);
    live.bytesRead += 17;
  }
  expect(dead.destroy).toHaveBeenCalled();
  expect(live.destroy).not.toHaveBeenCalled();
  sockets.stop();
});
