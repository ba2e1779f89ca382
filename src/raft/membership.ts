/**
 * Applies configuration changes and encodes them for the log (thesis §4; similar to etcd's
 * ConfChangeV2).
 *
 * A simple change adds or removes at most one voter. During a joint change, decisions need a
 * majority of both the old and the new voters.
 */

import type { Configuration, MemberRecord, NodeId } from "./entry.ts";
import { memberIds } from "./quorum.ts";

/** `update` replaces only a member's record. */
export type ChangeKind = "addVoter" | "addLearner" | "remove" | "update";

export interface ChangeStep {
  readonly kind: ChangeKind;
  readonly id: NodeId;
  /** The member's new record. If it is absent, the existing record is kept. */
  readonly record?: Omit<MemberRecord, "id">;
}

/**
 * With `implicit`, the change is joint and the leader ends it automatically. With `explicit`, it
 * stays joint until LEAVE_JOINT is proposed. With `auto`, a single step is a simple change, and
 * several steps behave like `implicit`.
 */
export type Transition = "auto" | "implicit" | "explicit";

export interface ConfigurationChange {
  readonly transition: Transition;
  readonly steps: readonly ChangeStep[];
}

/** Ends a joint change. */
export const LEAVE_JOINT: ConfigurationChange = { transition: "auto", steps: [] };

export type ChangeResult =
  | { readonly kind: "changed"; readonly configuration: Configuration }
  | { readonly kind: "invalid"; readonly reason: string };

/** Applies a change without throwing. The result keeps the old configuration's `index`. */
export function changeConfiguration(
  configuration: Configuration,
  change: ConfigurationChange,
): ChangeResult {
  if (isLeaving(change)) return leaveJoint(configuration);
  if (isJoint(configuration)) return invalid("the configuration is already joint");
  return change.transition !== "auto" || change.steps.length > 1
    ? enterJoint(configuration, change)
    : changeSimply(configuration, change);
}

export function isLeaving(change: ConfigurationChange): boolean {
  return change.transition === "auto" && change.steps.length === 0;
}

export function isJoint(configuration: Configuration): boolean {
  return configuration.outgoing.length > 0;
}

function invalid(reason: string): ChangeResult {
  return { kind: "invalid", reason };
}

function enterJoint(configuration: Configuration, change: ConfigurationChange): ChangeResult {
  if (configuration.voters.length === 0) return invalid("no voters to leave behind");
  const draft = new Draft({ ...configuration, outgoing: configuration.voters });
  draft.apply(change.steps);
  return draft.finish(change.transition !== "explicit");
}

function leaveJoint(configuration: Configuration): ChangeResult {
  if (!isJoint(configuration)) return invalid("the configuration is not joint");
  const removed = [...configuration.removed, ...configuration.outgoing];
  const draft = new Draft({ ...configuration, outgoing: [], learnersNext: [], removed });
  for (const id of configuration.learnersNext) draft.learners.add(id);
  return draft.finish(false);
}

/**
 * Applies a change without a joint configuration. Its steps may add or remove one voter in total.
 */
export function changeSimply(
  configuration: Configuration,
  change: ConfigurationChange,
): ChangeResult {
  const draft = new Draft(configuration);
  draft.apply(change.steps);
  const before = new Set(configuration.voters);
  let moved = [...before].filter((id) => !draft.voters.has(id)).length;
  moved += [...draft.voters].filter((id) => !before.has(id)).length;
  // Any two majorities of consecutive configurations must overlap.
  if (moved > 1) return invalid("more than one voter changed without a joint configuration");
  return draft.finish(false);
}

class Draft {
  readonly voters: Set<NodeId>;
  readonly learners: Set<NodeId>;
  readonly #learnersNext: Set<NodeId>;
  readonly #outgoing: readonly NodeId[];
  readonly #records: Map<NodeId, MemberRecord>;
  /** All past and present members before the change. */
  readonly #known: ReadonlySet<NodeId>;
  readonly #base: Configuration;

  constructor(base: Configuration) {
    this.voters = new Set(base.voters);
    this.learners = new Set(base.learners);
    this.#learnersNext = new Set(base.learnersNext);
    this.#outgoing = base.outgoing;
    this.#records = new Map(base.records.map((record) => [record.id, record]));
    this.#known = new Set([...base.removed, ...memberIds(base)]);
    this.#base = base;
  }

  apply(steps: readonly ChangeStep[]): void {
    for (const { kind, id, record } of steps) {
      if (kind === "remove") this.#remove(id);
      else if (kind === "addVoter") this.#addVoter(id);
      else if (kind === "addLearner") this.#addLearner(id);
      if (record !== undefined) this.#records.set(id, { id, ...record });
    }
  }

  #addVoter(id: NodeId): void {
    this.#remove(id);
    this.voters.add(id);
  }

  #addLearner(id: NodeId): void {
    if (this.learners.has(id)) return;
    this.#remove(id);
    // An outgoing voter becomes a learner when the joint change ends.
    if (this.#outgoing.includes(id)) this.#learnersNext.add(id);
    else this.learners.add(id);
  }

  #remove(id: NodeId): void {
    this.voters.delete(id);
    this.learners.delete(id);
    this.#learnersNext.delete(id);
  }

  finish(autoLeave: boolean): ChangeResult {
    if (this.voters.size === 0) return invalid("no voter would be left");
    const configuration = {
      ...this.#base,
      voters: ascending(this.voters),
      outgoing: this.#outgoing,
      learners: ascending(this.learners),
      learnersNext: ascending(this.#learnersNext),
      autoLeave,
      records: ascending(this.#records.keys())
        .filter((id) => this.#isMember(id))
        .flatMap((id) => this.#records.get(id) ?? []),
      removed: ascending(this.#known).filter((id) => !this.#isMember(id)),
    };
    return { kind: "changed", configuration };
  }

  #isMember(id: NodeId): boolean {
    const isLearner = this.learners.has(id) || this.#learnersNext.has(id);
    return isLearner || this.voters.has(id) || this.#outgoing.includes(id);
  }
}

function ascending(ids: Iterable<NodeId>): NodeId[] {
  return [...ids].sort((a, b) => a - b);
}

// --- encoding ------------------------------------------------------------------------------------

/*
 * An entry of kind `configuration`:
 *   empty                      leave the joint configuration
 *   byte 0                     version, 2
 *   byte 1                     transition: 0 auto, 1 implicit, 2 explicit
 *   then for each step
 *     byte 0                   kind: 0 addVoter, 1 addLearner, 2 remove, 3 update
 *     bytes 1 to 8             id, little-endian
 *     byte 9                   0: no record; 1: a record; 3: a record of a member that awaits its
 *                              vote
 *     with a record            u16 length and bytes of the address, u16 length and bytes of the
 *                              incarnation, ASCII
 */
const VERSION = 2;
const HEADER_BYTES = 2;
const STEP_BYTES = 10;
const HAS_RECORD = 1;
const AWAITS_VOTE = 2;
const TRANSITIONS: readonly Transition[] = ["auto", "implicit", "explicit"];
const KINDS: readonly ChangeKind[] = ["addVoter", "addLearner", "remove", "update"];

export function encodeChange(change: ConfigurationChange): Uint8Array {
  if (isLeaving(change)) return new Uint8Array(0);
  const bytes = [VERSION, TRANSITIONS.indexOf(change.transition)];
  for (const { kind, id, record } of change.steps) {
    bytes.push(KINDS.indexOf(kind), ...eightBytes(id));
    bytes.push(record === undefined ? 0 : HAS_RECORD + (record.awaitsVote ? AWAITS_VOTE : 0));
    if (record !== undefined)
      bytes.push(...ascii(record.address), ...ascii(record.incarnation ?? ""));
  }
  return Uint8Array.from(bytes);
}

function eightBytes(id: NodeId): number[] {
  const bytes: number[] = [];
  for (let rest = id; bytes.length < 8; rest = Math.floor(rest / 256)) bytes.push(rest % 256);
  return bytes;
}

function ascii(text: string): number[] {
  return [
    text.length % 256,
    text.length >> 8,
    ...[...text].map((char) => char.charCodeAt(0) % 128),
  ];
}

/** Decodes a change. @returns null for an invalid change or an unknown version */
export function decodeChange(bytes: Uint8Array): ConfigurationChange | null {
  if (bytes.length === 0) return LEAVE_JOINT;
  const transition = TRANSITIONS[bytes[1] ?? TRANSITIONS.length];
  if (bytes[0] !== VERSION || transition === undefined) return null;
  const steps: ChangeStep[] = [];
  const reader = new ChangeReader(bytes, HEADER_BYTES);
  while (!reader.isAtEnd) {
    const step = reader.step();
    if (step === null) return null;
    steps.push(step);
  }
  return { transition, steps };
}

class ChangeReader {
  readonly #bytes: Uint8Array;
  readonly #view: DataView;
  #at: number;

  constructor(bytes: Uint8Array, at: number) {
    this.#bytes = bytes;
    this.#view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
    this.#at = at;
  }

  get isAtEnd(): boolean {
    return this.#at >= this.#bytes.length;
  }

  step(): ChangeStep | null {
    if (this.#left < STEP_BYTES) return null;
    const kind = KINDS[this.#view.getUint8(this.#at)];
    const id = Number(this.#view.getBigUint64(this.#at + 1, true));
    const flags = this.#view.getUint8(this.#at + 9);
    this.#at += STEP_BYTES;
    if (kind === undefined || id === 0 || !Number.isSafeInteger(id)) return null;
    if (flags === 0) return { kind, id };
    const address = this.#ascii();
    const incarnation = this.#ascii();
    if (address === null || incarnation === null) return null;
    const awaitsVote = (flags & AWAITS_VOTE) !== 0;
    return { kind, id, record: { address, incarnation: incarnation || null, awaitsVote } };
  }

  get #left(): number {
    return this.#bytes.length - this.#at;
  }

  #ascii(): string | null {
    if (this.#left < 2) return null;
    const length = this.#view.getUint16(this.#at, true);
    this.#at += 2;
    if (this.#left < length) return null;
    const text = String.fromCharCode(...this.#bytes.subarray(this.#at, this.#at + length));
    this.#at += length;
    return text;
  }
}
