import { Socket } from "node:net";
import { expect, test } from "vitest";
import { type UserConnection, UserConnections } from "../../src/rpc/access/user-connections.ts";

test("the user with the most connections loses their newest connection, but no user loses their only connection", () => {
  const connections = new UserConnections();
  const sockets = ["eva", "ana", "ana", "ana", undefined, undefined].map((user, port) => {
    const socket = new Socket();
    connections.add(`client:${port}`, socket, { kind: "none" });
    (connections.get(`client:${port}`) as UserConnection).user = user;
    return socket;
  });
  const closed = () => sockets.flatMap(({ destroyed }, port) => (destroyed ? [port] : []));
  expect(connections.closeExcess()).toBe(true);
  expect(closed()).toEqual([3]);
  expect(connections.closeExcess()).toBe(true);
  expect(connections.closeExcess()).toBe(false);
  expect(closed()).toEqual([2, 3]);
});
