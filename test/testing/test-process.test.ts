import { once } from "node:events";
import { type AddressInfo, connect, createServer } from "node:net";
import { expect, onTestFinished, test, vi } from "vitest";
import * as timers from "../../src/std/timers.ts";
import { TestProcess } from "../../src/testing/test-process.ts";

test("a socket keeps the process alive until its first byte, because fetch may be about to use it", async () => {
  const server = createServer((socket) => socket.resume()).listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  const setInterval = vi.spyOn(timers, "setInterval");
  const watcher = new TestProcess(
    () => [`127.0.0.1:${port}`],
    () => {},
  );
  const socket = connect(port, "127.0.0.1");
  onTestFinished(() => {
    watcher.release();
    socket.end();
    server.close();
  });
  const unref = vi.spyOn(socket, "unref");
  await once(socket, "connect");

  const [check] = setInterval.mock.calls[0] ?? [];
  check?.();
  expect(unref).not.toHaveBeenCalled();
  socket.write("x");
  check?.();
  expect(unref).toHaveBeenCalled();
});
