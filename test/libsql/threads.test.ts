import { EventEmitter } from "node:events";
import { expect, test, vi } from "vitest";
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
