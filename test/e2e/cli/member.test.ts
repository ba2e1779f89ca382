/** Changes by `balsa member` and `balsa transfer` that a cluster rejects. */

import { afterEach, expect, test } from "vitest";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { balsa } from "../../cli/in-process.ts";

let cluster: TestCluster | undefined;

afterEach(async () => {
  await cluster?.stop();
});

test("balsa member and transfer reject impossible changes with status 1 and a reason", async () => {
  const started = await TestCluster.start({ directConnections: true });
  cluster = started;
  await started.ready();
  const refused = async (pattern: RegExp, command: string) => {
    const endpoints = ["--endpoints", started.endpoints.join(",")];
    const { code, out, err } = await balsa(...command.split(" "), ...endpoints);
    expect({ code, out }).toEqual({ code: 1, out: "" });
    expect(err).toMatch(pattern);
  };
  await refused(/REFUSED: node 3 is already a member/, "member add --id 3 --address a:1");
  await refused(/REFUSED: node 7 is not a member/, "member remove --id 7");
  await refused(/REFUSED: node 2 is already a voter/, "member promote --id 2");
  await refused(/REFUSED: node 9 is not a voter/, "transfer --to 9");
  const absent = `member add --id 8 --address 127.0.0.1:${await freePorts(1)} --deadline-ms 1500`;
  await refused(/DEADLINE_EXCEEDED: .*no response from node 8 at /, absent);
  const leader = await started.leader();
  const [first, second] = started.nodes.filter(({ id }) => id !== leader.id);
  await first?.kill();
  await started.until("the killed node is still connected", 20_000, async () => {
    const { members } = await started.admin.leader();
    return members.find(({ id }) => id === first?.id)?.connected === false || null;
  });
  await refused(/REFUSED: no quorum would be left/, `member remove --id ${second?.id}`);
});
