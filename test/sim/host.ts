/** A simulated machine, and the process that runs on it. */

import type { Node } from "../../src/node/node.ts";
import type { Log } from "../../src/ports/log.ts";
import type { Effects, Persist, RaftStatus } from "../../src/raft/effect.ts";
import type { Entry, LogIndex, NodeId, Term } from "../../src/raft/entry.ts";
import type { ProgressView } from "../../src/raft/progress.ts";
import type { Raft } from "../../src/raft/raft.ts";
import type { LogView, NodeView } from "./checkers/view.ts";
import type { DiskFaults } from "./disk-faults.ts";
import type { SimEngine, Store } from "./engine.ts";
import type { SimEnvironment } from "./environment.ts";
import type { SimTransport } from "./network.ts";

export interface Life {
  readonly node: Node;
  readonly log: Log;
  readonly environment: SimEnvironment;
  readonly transport: SimTransport;
  readonly engine: SimEngine;
  readonly view: LiveView;
}

export interface Host {
  readonly id: NodeId;
  readonly faults: DiskFaults;
  readonly store: Store;
  life: Life | null;
  /** A paused process is still alive. */
  paused: boolean;
  /** The speed of the monotonic clock and the error of the wall clock. */
  clockRate: number;
  wallOffsetMs: number;
  /** Whether a log write has failed since the process started, in which case the node must halt. */
  isInjured: boolean;
  /**
   * If the directory is an older copy, the peer whose acknowledgements prove it. Otherwise this is
   * null.
   */
  rollbackWitness: SimTransport | null;
  /** The incarnation of the last process, or an empty string if the directory was replaced. */
  incarnation: string;
  /** The engine version of the installed program. */
  engineVersion: string;
  /** The cluster's commit index when the disk was last replaced with an empty one, or 0. */
  wipedAt?: number;
  /** Whether the node starts with --join. */
  joins: boolean;
  /** How many times the database was modified externally. */
  dataChanges: number;
  /**
   * The cluster id of a log that was set aside: null if that log had none, and undefined if there
   * is no such log.
   */
  clusterId: string | null | undefined;
}

/** A running node as the checkers see it. */
export class LiveView implements NodeView {
  readonly id: NodeId;
  readonly incarnation: string;
  readonly engineVersion: string;
  raft: Raft | null = null;
  readonly #log: Log;
  readonly #engine: SimEngine;
  #overlay: OverlayLog | null = null;

  constructor(host: Pick<Host, "id" | "engineVersion">, log: Log, engine: SimEngine) {
    this.id = host.id;
    this.engineVersion = host.engineVersion;
    this.incarnation = log.identity.incarnation;
    this.#log = log;
    this.#engine = engine;
  }

  /** While `look` runs, the log contains the requested write. */
  during(effects: Effects, look: () => void): void {
    if (effects.persist !== null) this.#overlay = new OverlayLog(this.#log, effects.persist);
    try {
      look();
    } finally {
      this.#overlay = null;
    }
  }

  get log(): LogView {
    return this.#overlay ?? this.#log;
  }

  get status(): RaftStatus {
    if (this.raft === null) throw new Error(`node ${this.id} has no core yet`);
    return this.raft.status();
  }

  get appliedIndex(): LogIndex {
    return this.#engine.appliedIndex;
  }

  get progress(): readonly ProgressView[] {
    return this.raft?.progress() ?? [];
  }
}

/** A view of the log that includes a requested write which the log has not received yet. */
class OverlayLog implements LogView {
  readonly #log: Log;
  readonly #persist: Persist;
  /**
   * The first index that the write overwrites. It lies past the end of the log if nothing is
   * overwritten.
   */
  readonly #from: LogIndex;

  constructor(log: Log, persist: Persist) {
    this.#log = log;
    this.#persist = persist;
    this.#from = persist.entries[0]?.index ?? persist.last.index + 1;
  }

  firstIndex(): LogIndex {
    const { snapshot } = this.#persist;
    return snapshot === null ? this.#log.firstIndex() : snapshot.index + 1;
  }

  lastIndex(): LogIndex {
    return this.#persist.last.index;
  }

  term(index: LogIndex): Term {
    const { snapshot, entries } = this.#persist;
    if (index >= this.#from) return (entries[index - this.#from] as Entry).term;
    return index === snapshot?.index ? snapshot.term : this.#log.term(index);
  }

  entries(from: LogIndex, to: LogIndex, maxBytes: number): readonly Entry[] {
    const { entries } = this.#persist;
    if (from >= this.#from) return entries.slice(from - this.#from, to - this.#from);
    const stored = this.#log.entries(from, Math.min(to, this.#from), maxBytes);
    if (from + stored.length < this.#from) return stored;
    return [...stored, ...entries.slice(0, Math.max(0, to - this.#from))];
  }
}
