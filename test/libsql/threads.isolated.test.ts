import { EventEmitter } from "node:events";
import { expect, onTestFinished, test, vi } from "vitest";
import { LibsqlThreads } from "../../src/libsql/thread-client.ts";

const workers = vi.hoisted((): EventEmitter[] => []);

vi.mock("node:worker_threads", () => ({
  Worker: class extends EventEmitter {
    readonly postMessage = vi.fn();
    constructor() {
      super();
      workers.push(this);
    }
  },
}));

test("when one user's thread exits, other users' requests still succeed", async () => {
  const threads = new LibsqlThreads({ node: 1, options: { endpoints: [] } });
  const [ana, eva] = ["ana", "eva"].map((user) => {
    const caller = { user, role: "read", delegation: null } as const;
    return threads.answer({ path: "/v2/pipeline", body: "{}", caller });
  });
  workers[0]?.emit("exit");
  workers[1]?.emit("message", [{ id: 1, answer: { status: 200, body: "{}" } }]);
  expect([(await ana)?.status, (await eva)?.status]).toEqual([500, 200]);
});

test.for([false, true])(
  "a user leaves a thread that another user blocks, unless it has open streams (%s)",
  async (hasStreams) => {
    workers.length = 0;
    const now = vi.spyOn(performance, "now").mockReturnValue(0);
    onTestFinished(() => now.mockRestore());
    const threads = new LibsqlThreads({ node: 1, options: { endpoints: [] } });
    const send = (n: number) =>
      threads.answer({
        path: "/v2/pipeline",
        body: "{}",
        caller: { user: `u${n}`, role: "read", delegation: null },
      });
    const answer = (at: number, id: number) =>
      workers[at]?.emit("message", [{ id, answer: { status: 200, body: `${at}` }, hasStreams }]);
    for (let n = 0; n <= 8; n += 1) void send(n);
    answer(0, 2);
    answer(5, 1);
    now.mockReturnValue(1_000);
    const next = send(8);
    answer(0, 3);
    answer(5, 2);
    expect((await next).body).toBe(hasStreams ? "0" : "5");
  },
);
