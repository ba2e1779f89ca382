/** Tests the limits on unauthenticated connections. */

import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { remoteOf, Strangers } from "../../src/rpc/access/strangers.ts";

let strangers: Strangers;

beforeEach(() => {
  vi.useFakeTimers();
  strangers = new Strangers();
});
afterEach(() => vi.useRealTimers());

function connect(remotePort: number, bytesRead = 0) {
  const socket = { remoteAddress: "::1", remotePort, bytesRead, destroy: vi.fn(), once() {} };
  strangers.add(socket);
  return socket;
}

test("an unauthenticated connection is closed after 64 KiB or ten seconds", () => {
  const [large, silent, known] = [connect(1, 65_537), connect(2), connect(3, 1e9)];
  const closed = () => [large, silent, known].map(({ destroy }) => destroy.mock.calls.length);
  strangers.authenticated(remoteOf(known));
  vi.advanceTimersByTime(9_000);
  expect(closed()).toEqual([1, 0, 0]);
  vi.advanceTimersByTime(2_000);
  expect(closed()).toEqual([1, 1, 0]);
});

test("a connection may exceed 64 KiB briefly, and only during its first token lookup", () => {
  const socket = connect(1, 65_537);
  const closed = [200, 200].map((ms) => {
    strangers.lookingUp(remoteOf(socket));
    vi.advanceTimersByTime(ms);
    return socket.destroy.mock.calls.length;
  });
  expect(closed).toEqual([0, 1]);
});

test("only unauthenticated connections are evicted to make room, oldest first", () => {
  const [known, old, young] = [connect(1), connect(2), connect(3)];
  strangers.authenticated(remoteOf(known));
  expect(strangers.closeOldest()).toBe(true);
  expect([known, old, young].map(({ destroy }) => destroy.mock.calls.length)).toEqual([0, 1, 0]);
  expect([strangers.closeOldest(), strangers.closeOldest()]).toEqual([true, false]);
});

test("the oldest unauthenticated connection is closed when there are more than 512", () => {
  const sockets = Array.from({ length: 513 }, (_, port) => connect(port));
  expect(sockets.filter(({ destroy }) => destroy.mock.calls.length > 0)).toEqual([sockets[0]]);
});
