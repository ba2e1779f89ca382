/** How `balsa vacuum` and `balsa member add` wait for the nodes, tested with two fake nodes. */

import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { runProgram } from "../../src/cli/program.ts";
import { formatAddress } from "../../src/rpc/addresses.ts";
import { FakeNode, failure, serve } from "../rpc/fake-node.ts";
import { closeEverything } from "../rpc/loopback.ts";

let leader: FakeNode;
let follower: FakeNode;
/** Returns the `copying` status of the follower. */
let copying: () => string | null;

beforeEach(async () => {
  leader = new FakeNode();
  follower = new FakeNode();
  copying = () => null;
  const snapshots = {
    accept() {},
    files: null,
    get copying() {
      return copying();
    },
  };
  const [member] = leader.current.members;
  if (member === undefined) throw new Error("a fake node is a member");
  const members = [];
  for (const [at, node] of [leader, follower].entries()) {
    const { address } = await serve(node, node === follower ? { snapshots } : {});
    const own = { id: at + 1, address: formatAddress(address) };
    node.become({ ...own, role: node === leader ? "leader" : "follower" });
    members.push({ ...member, ...own });
  }
  for (const node of [leader, follower])
    node.become({ members, commitIndex: 11, appliedIndex: 11 });
});

afterEach(closeEverything);

async function run(...argv: string[]) {
  let text = "";
  const print = (more: string) => {
    text += more;
  };
  argv.push("--endpoints", leader.current.address);
  return { code: await runProgram(argv, { out: print, err: print }, false), text };
}

function vacuum(node: FakeNode, ...flags: string[]) {
  return run("vacuum", "--node", `${node.current.id}`, ...flags);
}

/** Makes the follower report a copy for twice `deadlineMs`, and then calls `end`. */
function copyBeyond(deadlineMs: number, end: () => void): void {
  const endMs = performance.now() + 2 * deadlineMs;
  copying = () => {
    if (performance.now() > endMs) end();
    return "checking a copy";
  };
}

test("balsa vacuum waits beyond its deadline only while the node is working", async () => {
  const compact = vi.spyOn(follower, "vacuum").mockImplementation(() => {});
  expect((await vacuum(follower, "--deadline-ms", "100")).text).toContain("no progress for 100 ms");
  compact.mockImplementation((sink) =>
    copyBeyond(300, () => {
      copying = () => null;
      sink.done(2, 1, []);
    }),
  );
  expect(await vacuum(follower, "--deadline-ms", "300")).toMatchObject({ code: 0 });
});

test("balsa member add waits beyond its deadline while the new node gets a copy", async () => {
  const { members } = leader.current;
  const learners = members.map((one) =>
    one.id === 2 ? { ...one, role: "learner" as const } : one,
  );
  leader.become({ members: learners });
  leader.onChange = (_call, sink) => sink.done(12);
  copyBeyond(2_000, () => leader.become({ members }));
  const add = ["member", "add", "--id", "2", "--address", follower.current.address];
  const { text } = await run(...add, "--deadline-ms", "2000");
  expect(text).toContain("node 2 is checking a copy\nnode 2 is a voter\n");
});

test("a lagging node is compacted only after it has applied all committed writes", async () => {
  follower.become({ appliedIndex: 6 });
  vi.spyOn(follower, "status").mockImplementation(() => {
    const appliedIndex = Math.min(11, follower.current.appliedIndex + 1);
    follower.current = { ...follower.current, appliedIndex };
    return follower.current;
  });
  const compactedAt: number[] = [];
  vi.spyOn(follower, "vacuum").mockImplementation((sink) => {
    compactedAt.push(follower.current.appliedIndex);
    sink.done(2, 1, []);
  });
  expect(await vacuum(follower)).toMatchObject({ code: 0 });
  expect(compactedAt).toEqual([11]);
});

test("after Ctrl-C, balsa vacuum reports the node that may still be compacting", async () => {
  const before = new Set(process.listeners("SIGINT"));
  vi.spyOn(follower, "vacuum").mockImplementation(() => {
    for (const listener of process.listeners("SIGINT"))
      if (!before.has(listener)) listener("SIGINT");
  });
  const { code, text } = await vacuum(follower);
  expect(text).toMatch(/interrupted; compacted nodes: none; node 2 may still be compacting/);
  expect(code).toBe(1);
});

test("a leader is compacted even if the first leadership transfer times out", async () => {
  leader.onTransfer = (_call, late) => {
    late.failed(failure("UNAVAILABLE", "no node took over in time"));
    leader.onTransfer = (_again, sink) => {
      leader.become({ role: "follower" });
      follower.become({ role: "leader" });
      sink.done(2);
    };
  };
  const { code, text } = await vacuum(leader);
  expect(text).toContain("node 1: 4096 bytes before, 2048 after");
  expect(code).toBe(0);
});
