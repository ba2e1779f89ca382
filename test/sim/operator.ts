/**
 * A simulated operator that randomly changes the membership and transfers leadership under load.
 *
 * It starts nodes before they join, stops them after their removal, and sometimes kills the leader
 * during a change.
 */

import { isBalsaCode } from "../../src/model/errors.ts";
import type { NodeService } from "../../src/ports/node-service.ts";
import type { NodeId } from "../../src/raft/entry.ts";
import type { MemberStep } from "../../src/wire/generated/messages.ts";
import type { Covered } from "./coverage.ts";
import type { FaultAtlas } from "./fault-atlas.ts";
import type { Host } from "./host.ts";
import type { Prng } from "./prng.ts";
import type { World } from "./world.ts";

interface Plan {
  readonly steps: readonly MemberStep[];
  readonly covers: Covered;
}

/** The operator never shrinks the cluster below this size. */
const VOTERS_MIN = 3;
const TIMEOUT_MS = 2_500;

export class Operator {
  readonly #world: World;
  readonly #random: Prng;
  #active = true;
  #busy = false;

  constructor(world: World, random: Prng) {
    this.#world = world;
    this.#random = random;
  }

  start(): void {
    this.#world.scheduler.after(100 + this.#random.next() * 900, () => {
      this.start();
      this.#world.guard(() => this.#vouch());
      if (this.#active) this.#world.guard(() => this.#act());
    });
  }

  /** Runs the commands that the status prints, unless the unknown node is not a member. */
  #vouch(): void {
    for (const { node } of this.#world.running) {
      for (const { fix } of node.problems()) {
        const id = Number(/member vouch --id (\d+)/.exec(fix)?.[1]);
        if (!this.#isMember(id)) continue;
        this.#world.coverage.add("nodes vouched for");
        node.vouch([id]);
      }
    }
  }

  stop(): void {
    this.#active = false;
  }

  #act(): void {
    const leader = this.#leader();
    if (leader === null) return;
    if (this.#random.chance(0.25)) return this.#transfer(leader);
    if (this.#busy) return;
    const plan = this.#plan();
    if (plan === null) return;
    const { intents, atlas, scheduler } = this.#world;
    // The change may take effect much later, or in several steps.
    intents.add(plan.steps);
    scheduler.after(3 * TIMEOUT_MS, () => intents.delete(plan.steps));
    const { steps } = plan;
    const isBorne = atlas.bears(this.#world.configurations()) && steps.every(isApart(atlas));
    if (isBorne) this.#change(leader, plan);
    else intents.delete(steps);
  }

  #leader(): Host | null {
    const leaders = this.#world.hosts.filter(({ life, paused }) => {
      return !paused && life?.view.raft !== null && life?.view.raft.status().role === "leader";
    });
    return leaders.length === 0 ? null : this.#random.pick(leaders);
  }

  #transfer(leader: Host): void {
    const { voters } = this.#configuration;
    const to = this.#random.chance(0.5) ? 0 : this.#random.pick(voters);
    const service = leader.life?.node as NodeService;
    service.transferLeadership(
      { to, timeoutMs: TIMEOUT_MS },
      {
        done: () => this.#world.coverage.add("leaderships handed over"),
        failed: ({ code, message }) => this.#refused(code, message),
      },
    );
  }

  get #configuration() {
    return this.#world.referee.configurations.last.configuration;
  }

  #plan(): Plan | null {
    const { voters, learners } = this.#configuration;
    const outside = this.#world.hosts.filter(({ id }) => ![...voters, ...learners].includes(id));
    const spare = outside.length === 0 ? null : this.#random.pick(outside);
    const leaving = voters.length > VOTERS_MIN ? this.#random.pick(voters) : null;
    switch (this.#random.below(5)) {
      case 0:
        return spare === null
          ? null
          : { steps: [this.#add(spare, false)], covers: "members added" };
      case 1:
        return spare === null
          ? null
          : { steps: [this.#add(spare, true)], covers: "learners added" };
      case 2: {
        if (learners.length === 0) return null;
        return {
          steps: [step("promote", this.#random.pick(learners))],
          covers: "learners promoted",
        };
      }
      case 3: {
        const gone = leaving ?? (learners.length > 0 ? this.#random.pick(learners) : null);
        return gone === null ? null : { steps: [step("remove", gone)], covers: "members removed" };
      }
      default: {
        if (spare === null || voters.length < VOTERS_MIN) return null;
        const steps = [this.#add(spare, false), step("remove", this.#random.pick(voters))];
        return { steps, covers: "members replaced at once" };
      }
    }
  }

  /** A node must be running before it can be added. */
  #add(host: Host, isLearner: boolean): MemberStep {
    this.#world.start(host);
    return { kind: "add", id: host.id, address: `node${host.id}:1`, learner: isLearner };
  }

  #change(leader: Host, { steps, covers }: Plan): void {
    const world = this.#world;
    this.#busy = true;
    const text = steps.map(({ kind, id }) => `${kind} ${id}`).join(", ");
    world.note(leader, `operator requests: ${text}`);
    // The response may be lost along with the leader.
    const end = world.scheduler.after(2 * TIMEOUT_MS, () => {
      this.#busy = false;
    });
    const settle = (): void => {
      end.cancel();
      this.#busy = false;
    };
    const service = leader.life?.node as NodeService;
    // Like `balsa member add`, the operator vouches for these nodes to a new member.
    const before = service.status().members.map(({ id }) => id);
    const expected = this.#random.chance(0.3) ? this.#configuration.index : undefined;
    service.changeMembers(
      { steps, expected, timeoutMs: TIMEOUT_MS },
      {
        done: () => {
          settle();
          for (const { kind, id } of steps)
            if (kind === "add") world.host(id).life?.node.vouch(before);
          world.coverage.add(covers);
          for (const { kind, id } of steps) if (kind === "remove") this.#retire(world.host(id));
        },
        failed: ({ code, message }) => {
          settle();
          this.#refused(code, message);
        },
      },
    );
    if (this.#random.chance(0.2)) this.#interrupt(leader);
  }

  /** Kills the leader during a change. */
  #interrupt(leader: Host): void {
    const world = this.#world;
    world.scheduler.after(this.#random.next() * 30, () => {
      if (leader.life === null || !this.#active) return;
      world.coverage.add("leaders ended in a change");
      world.end(leader, "killed");
      world.scheduler.after(200 + this.#random.next() * 1_000, () => world.start(leader));
    });
  }

  /**
   * A removed node keeps running for a while. Its machine then either gets an empty directory or is
   * reused as it is.
   */
  #retire(host: Host): void {
    const world = this.#world;
    const isCleared = this.#random.chance(0.7);
    world.scheduler.after(this.#random.next() * 2_000, () => {
      if (this.#isMember(host.id)) return;
      world.end(host, "killed");
      if (!isCleared) return;
      world.wipe(host);
      host.joins = true;
    });
  }

  #isMember(id: NodeId): boolean {
    return this.#world.configurations().some(({ voters, outgoing, learners }) => {
      return [...voters, ...outgoing, ...learners].includes(id);
    });
  }

  #refused(code: string, message: string): void {
    if (!isBalsaCode(code)) throw new Error(`an operator received ${code}: ${message}`);
    this.#world.coverage.add("changes refused");
  }
}

/** A damaged node is readmitted by its leader, not by the operator. */
function isApart(atlas: FaultAtlas): (step: MemberStep) => boolean {
  return ({ kind, id }) => kind !== "promote" || atlas.isWhole(id);
}

function step(kind: "promote" | "remove", id: NodeId): MemberStep {
  return { kind, id, address: "", learner: false };
}
