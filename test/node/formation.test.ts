import { beforeEach, describe, expect, it } from "vitest";
import { Formation } from "../../src/node/membership/formation.ts";
import type { Identity } from "../../src/ports/log.ts";
import type { FormRequest } from "../../src/ports/transport.ts";
import type { NodeId } from "../../src/raft/entry.ts";
import type { FormResult } from "../../src/wire/generated/messages.ts";
import { Clock, silent } from "./fakes.ts";

const MEMBERS = [1, 2, 3];

interface Peer {
  identity: Identity;
  formation: Formation;
  formed: number;
  unavailable: string;
  distrusted: string;
  up: boolean;
}

describe("forming a cluster", () => {
  let clock: Clock;
  let peers: Map<NodeId, Peer>;
  /** The nodes on whose directories balsa found has run. */
  let marked: Set<NodeId>;
  let drop: (kind: "form" | "result", from: NodeId, to: NodeId) => boolean;

  beforeEach(() => {
    clock = new Clock();
    peers = new Map();
    marked = new Set([1]);
    drop = () => false;
  });

  function blank(id: NodeId): Identity {
    return {
      nodeId: id,
      incarnation: `${id}`,
      clusterId: null,
      phase: "blank",
      members: [],
      votesFrom: 0,
      seed: null,
    };
  }

  /** Starts or restarts a node with the given stored identity. */
  function start(id: NodeId, identity: Identity, members: readonly NodeId[] = MEMBERS): Peer {
    const peer = { identity, formed: 0, unavailable: "", distrusted: "", up: true } as Peer;
    const later = (to: NodeId, run: (target: Formation) => void) => {
      clock.scheduler.after(1, () => {
        const target = peers.get(to);
        if (peer.up && target?.up) run(target.formation);
      });
    };
    peer.formation = new Formation({
      environment: clock.environment,
      logger: silent,
      founding: {
        get obstacle() {
          return marked.has(id) ? null : { text: "run balsa found", isError: false };
        },
        check() {},
        remove: () => void marked.delete(id),
      },
      members,
      trust: { trusts: (peer) => members.includes(peer), current: () => undefined },
      identity: () => peer.identity,
      store: (next, done) => {
        clock.scheduler.after(1, () => {
          if (!peer.up) return;
          peer.identity = next;
          done();
        });
      },
      transport: {
        sendForm: (to, request: FormRequest) => {
          if (!drop("form", id, to)) later(to, (target) => target.form(id, request));
        },
        sendFormResult: (to, answer: FormResult) => {
          if (!drop("result", id, to)) later(to, (target) => target.formResult(id, answer));
        },
      },
      formed: () => {
        peer.formed += 1;
      },
      setUnavailable: (reason) => {
        peer.unavailable = reason ?? "";
      },
      log: {
        distrust: (message) => {
          peer.distrusted = message;
        },
      },
    });
    peers.set(id, peer);
    peer.formation.start();
    for (const [other, { formation, up }] of peers) {
      if (other === id || !up) continue;
      formation.hello(hello(id, members));
      peer.formation.hello(hello(other));
    }
    return peer;
  }

  function hello(id: NodeId, members: readonly NodeId[] = MEMBERS) {
    const { clusterId, phase, incarnation, seed, votesFrom } = peers.get(id)!.identity;
    const who = { id, clusterId, phase, incarnation, members, seed, votesFrom };
    return { ...who, address: `n${id}`, engineVersion: "" };
  }

  function stop(id: NodeId): Identity {
    const peer = peers.get(id)!;
    peer.up = false;
    peer.formation.stop();
    return peer.identity;
  }

  const phases = () => MEMBERS.map((id) => peers.get(id)?.identity.phase);
  const clusterIds = () => new Set(MEMBERS.map((id) => peers.get(id)?.identity.clusterId));

  it("three uninitialized nodes agree on one cluster id, and each node starts exactly once", () => {
    for (const id of MEMBERS) start(id, blank(id));
    clock.advance(2_000);
    expect(phases()).toEqual(["formed", "formed", "formed"]);
    expect(clusterIds().size).toBe(1);
    expect([...clusterIds()][0]).toMatch(/^[0-9a-f]{32}$/);
    expect(MEMBERS.map((id) => peers.get(id)?.formed)).toEqual([1, 1, 1]);
  });

  it("empty nodes form no cluster until the one with the lowest id is marked", () => {
    marked = new Set([2, 3]);
    for (const id of MEMBERS) start(id, blank(id));
    clock.advance(60_000);
    expect(phases()).toEqual(["blank", "blank", "blank"]);
    expect(peers.get(1)?.unavailable).toBe("run balsa found");
    marked.add(1);
    clock.advance(2_000);
    expect(phases()).toEqual(["formed", "formed", "formed"]);
    expect(peers.get(1)?.unavailable).toBe("");
    expect([...marked]).toEqual([]);
  });

  it("a mark is discarded if a peer has a cluster, and does not found one when that peer is wiped", () => {
    for (const id of MEMBERS) start(id, blank(id));
    clock.advance(2_000);
    for (const id of MEMBERS) {
      marked.add(1);
      stop(id);
      start(id, blank(id));
      clock.advance(2_000);
    }
    expect(phases()).toEqual(["blank", "blank", "blank"]);
  });

  it("a node that has stored a cluster id removes a mark that a crash has left", () => {
    start(1, { ...blank(1), clusterId: "c".repeat(32), phase: "forming", members: MEMBERS });
    expect([...marked]).toEqual([]);
  });

  it("a second process with the id of a running node reports the conflict and how to resolve it", () => {
    const peer = start(2, blank(2));
    peer.formation.taken({ address: "n2:1", incarnation: "another" });
    clock.advance(1_000);
    expect(peer.unavailable).toMatch(
      /node 2 is already running at n2:1.*Stop it, or start it with an unused id/,
    );
    expect(peer.distrusted).toBe("");
  });

  it("a process started on a copy of a running node's directory marks its log as unusable", () => {
    const identity = { ...blank(2), phase: "formed", clusterId: "c", members: MEMBERS } as const;
    const peer = start(2, identity);
    peer.formation.taken({ address: "n2:1", incarnation: "2" });
    expect(peer.distrusted).toMatch(/node 2 is already running at n2:1.*copy of its directory/);
  });

  it("a node announces its new phase to all connected peers once the cluster has formed", () => {
    const notified = new Set<string>();
    drop = (kind, from, to) => {
      if (kind === "result" && peers.get(from)?.identity.phase === "formed")
        notified.add(`${from}>${to}`);
      return false;
    };
    for (const id of MEMBERS) start(id, blank(id));
    clock.advance(2_000);
    expect([...notified].sort()).toEqual(["1>2", "1>3", "2>1", "2>3", "3>1", "3>2"]);
  });

  it("uninitialized nodes do not form a cluster if one of them has seen a member of an existing cluster", () => {
    for (const [id, met] of [
      [1, false],
      [2, false],
      [3, true],
    ] as const) {
      const peer = start(id, blank(id));
      const other = {
        id: 5,
        clusterId: "f".repeat(32),
        phase: "formed",
        incarnation: "5",
      } as const;
      const rest = { seed: null, votesFrom: 0, address: "n5", engineVersion: "" };
      if (met) peer.formation.hello({ ...other, ...rest, members: MEMBERS });
    }
    clock.advance(5_000);
    expect(phases()[2]).toBe("blank");
    expect(MEMBERS.map((id) => peers.get(id)?.formed)).toEqual([0, 0, 0]);
  });

  it("a cluster does not form until every listed peer is connected", () => {
    start(1, blank(1));
    start(2, blank(2));
    clock.advance(5_000);
    expect(phases().slice(0, 2)).toEqual(["blank", "blank"]);
    start(3, blank(3));
    clock.advance(2_000);
    expect(phases()).toEqual(["formed", "formed", "formed"]);
  });

  it("no node votes before every listed peer has stored the cluster's id", () => {
    // Node 3's responses are lost, so no other node can tell whether it has stored the id.
    drop = (kind, from) => kind === "result" && from === 3;
    for (const id of MEMBERS) start(id, blank(id));
    clock.advance(5_000);
    expect(phases()).toEqual(["forming", "forming", "forming"]);
    expect(MEMBERS.map((id) => peers.get(id)?.formed)).toEqual([0, 0, 0]);
    drop = () => false;
    clock.advance(2_000);
    expect(MEMBERS.map((id) => peers.get(id)?.formed)).toEqual([1, 1, 1]);
  });

  it("a single node forms a cluster on its own once it is marked", () => {
    marked.add(7);
    const alone = start(7, blank(7), [7]);
    clock.advance(100);
    expect(alone.identity.phase).toBe("formed");
    expect(alone.formed).toBe(1);
  });

  it("a cluster forms even if messages are lost", () => {
    let lost = 0;
    drop = () => {
      lost += 1;
      return lost <= 5;
    };
    for (const id of MEMBERS) start(id, blank(id));
    clock.advance(5_000);
    expect(phases()).toEqual(["formed", "formed", "formed"]);
  });

  it("exactly one cluster forms even if a node crashes at any point during formation", () => {
    for (let crashAtMs = 0; crashAtMs < 14; crashAtMs += 1) {
      for (const victim of MEMBERS) {
        peers = new Map();
        marked.add(1);
        for (const id of MEMBERS) start(id, blank(id));
        clock.advance(crashAtMs);
        const kept = stop(victim);
        clock.advance(300);
        start(victim, kept);
        clock.advance(3_000);
        expect([crashAtMs, victim, ...phases()]).toEqual([
          crashAtMs,
          victim,
          "formed",
          "formed",
          "formed",
        ]);
        expect(clusterIds().size).toBe(1);
      }
    }
  });

  it("D7: a node whose directory was wiped does not participate, and reports why", () => {
    for (const id of MEMBERS) start(id, blank(id));
    clock.advance(2_000);
    const before = peers.get(1)?.identity.clusterId;
    stop(3);
    const wiped = start(3, blank(3));
    clock.advance(5_000);
    expect(wiped.identity.phase).toBe("blank");
    expect(wiped.formed).toBe(0);
    expect(wiped.unavailable).toContain("empty");
    expect(wiped.unavailable).toContain(before);
  });

  it("a node with an empty directory reports the same reason each time an existing member connects", () => {
    for (const id of MEMBERS) start(id, blank(id));
    clock.advance(2_000);
    stop(3);
    const { formation } = start(3, blank(3));
    const reasons = [1, 2].map((id) => {
      formation.hello(hello(id));
      return peers.get(3)?.unavailable;
    });
    expect(reasons[0]).toContain("waiting for the leader to admit this node");
    expect(reasons[1]).toBe(reasons[0]);
  });

  it("D7: a proposer whose directory was wiped remains uninitialized", () => {
    for (const id of MEMBERS) start(id, blank(id));
    clock.advance(2_000);
    stop(1);
    marked.add(1);
    const wiped = start(1, blank(1));
    clock.advance(5_000);
    expect(wiped.identity.phase).toBe("blank");
    expect(clusterIds().size).toBe(2);
  });

  it("A12: an admission is valid for only one incarnation and specifies the log index from which the node may vote", () => {
    const peer = start(3, { ...blank(3), incarnation: "second life" });
    const request = { clusterId: "c".repeat(32), phase: "formed" as const, members: [1, 2, 3] };
    const admit = (incarnation: string) => {
      peer.formation.form(1, { ...request, admission: { incarnation, votesFrom: 77 } });
      clock.advance(1_000);
    };
    admit("first life");
    expect(peer.identity).toMatchObject({ phase: "blank", clusterId: null });
    expect(peer.formed).toBe(0);
    admit("second life");
    expect(peer.identity).toMatchObject({ ...request, votesFrom: 77 });
    expect(peer.formed).toBe(1);
  });

  it("A12: a node whose log was set aside does not form a new cluster", () => {
    // Node 3's peers have lost all their data. The three nodes must not form an empty cluster.
    start(3, { ...blank(3), clusterId: "d".repeat(32), phase: "lost" });
    for (const id of [1, 2]) start(id, blank(id));
    clock.advance(5_000);
    expect(phases()).toEqual(["blank", "blank", "lost"]);
    expect(MEMBERS.map((id) => peers.get(id)?.formed)).toEqual([0, 0, 0]);
  });

  it("an initialized node reports a peer that belongs to another cluster", () => {
    for (const id of MEMBERS) start(id, blank(id));
    clock.advance(2_000);
    stop(2);
    const foreign: Identity = {
      nodeId: 2,
      incarnation: "x",
      clusterId: "f".repeat(32),
      phase: "formed",
      votesFrom: 0,
      members: MEMBERS,
      seed: null,
    };
    expect(start(2, foreign).unavailable).toContain("WRONG_CLUSTER");
  });

  it("a node with a known leader keeps serving when a node from another cluster connects", () => {
    const first = start(1, { ...blank(1), clusterId: "a".repeat(32), phase: "formed" });
    const stranger = { ...blank(2), clusterId: "f".repeat(32), phase: "formed" } as const;
    start(2, stranger);
    expect(first.unavailable).toContain("WRONG_CLUSTER");
    first.formation.leaderChanged(true);
    expect(first.unavailable).toBe("");
    first.formation.hello(hello(2));
    expect(first.unavailable).toBe("");
    first.formation.leaderChanged(false);
    first.formation.hello(hello(2));
    expect(first.unavailable).toContain("WRONG_CLUSTER");
  });

  describe("forming a cluster with a database file", () => {
    const FILE = "ab".repeat(32);
    const seeded = (id: NodeId, seed: string | null = FILE): Identity => ({ ...blank(id), seed });

    it("a cluster forms when all founders were seeded with the same database file", () => {
      marked.clear();
      for (const id of MEMBERS) start(id, seeded(id));
      clock.advance(3_000);
      expect(phases()).toEqual(["formed", "formed", "formed"]);
      expect(MEMBERS.map((id) => peers.get(id)?.identity.seed)).toEqual([FILE, FILE, FILE]);
    });

    it.each([
      ["cd".repeat(32), /the file with SHA-256 (cd)+.*the file with SHA-256 (ab)+/],
      [
        null,
        /starts from an empty database, but this node starts from the file with SHA-256 (ab)+/,
      ],
    ])(
      "no cluster forms if one founder's database hash is %j, and the error shows both databases",
      (other, message) => {
        const first = start(1, seeded(1));
        start(2, seeded(2));
        const odd = start(3, seeded(3, other));
        clock.advance(3_000);
        expect(phases()).toEqual(["blank", "blank", "blank"]);
        expect(first.unavailable).toMatch(message);
        expect(odd.unavailable).toMatch(/all founding nodes the same data/);
        // The node stays blank even if a peer proposes a cluster.
        const request = { clusterId: "c".repeat(32), phase: "forming", members: MEMBERS } as const;
        odd.formation.form(1, request);
        clock.advance(1_000);
        expect(odd.identity.phase).toBe("blank");
      },
    );

    it("a node seeded with a database file cannot join an existing cluster", () => {
      for (const id of MEMBERS) start(id, blank(id));
      clock.advance(3_000);
      stop(3);
      const late = start(3, seeded(3));
      expect(late.unavailable).toMatch(/balsa restore or balsa import.*empty directory.*rewind/);
      const clusterId = peers.get(1)!.identity.clusterId!;
      const admission = { incarnation: "3", votesFrom: 5 };
      late.formation.form(1, { clusterId, phase: "formed", members: MEMBERS, admission });
      clock.advance(1_000);
      expect(late.identity.phase).toBe("blank");
    });
  });

  it("nodes with different member lists do not form a cluster, and the error shows both lists", () => {
    start(1, blank(1));
    start(2, blank(2));
    const odd = start(3, blank(3), [1, 2, 3, 4]);
    clock.advance(3_000);
    expect(phases()).toEqual(["blank", "blank", "blank"]);
    expect(odd.unavailable).toContain("1,2,3,4");
    expect(peers.get(1)?.unavailable).toContain("1,2,3,4");
  });
});
