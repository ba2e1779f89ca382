import { PassThrough } from "node:stream";
import { expect, test } from "vitest";
import { UserConnections } from "../../src/rpc/access/user-connections.ts";

test("the user with the most connections loses its newest, and no user loses its last", () => {
  const connections = new UserConnections();
  const sockets = ["eva", "ana", "ana", "ana"].map((user, port) => {
    const socket = new PassThrough();
    connections.add(user, `client:${port}`, socket);
    return socket;
  });
  const closed = () => sockets.map(({ destroyed }) => destroyed);
  expect(connections.closeExcess()).toBe(true);
  expect(closed()).toEqual([false, false, false, true]);
  expect(connections.closeExcess()).toBe(true);
  expect(connections.closeExcess()).toBe(false);
  expect(closed()).toEqual([false, false, true, true]);
});
