/**
 * Converts between the Raft core's messages and balsa.v1.RaftMessage, which combines the fields of
 * all message kinds.
 */

import type { Entry } from "../raft/entry.ts";
import type { Message } from "../raft/message.ts";
import { unreachable } from "../std/invariant.ts";
import { RaftMessageCodec, RaftMessagesCodec } from "./generated/codecs.ts";
import type { RaftMessage, RaftMessageKind, RaftMessages } from "./generated/messages.ts";
import { RAFT_MESSAGES } from "./generated/tags.ts";
import type { MessageWriter } from "./message-writer.ts";

/** State of the sender, sent with each batch. */
export interface SenderFacts {
  /** The sender's wall clock, in milliseconds since the Unix epoch. */
  readonly clockMs: number;
  /** Whether the sender's disk is full or nearly full. */
  readonly lowSpace: boolean;
  /** These fields are documented in RaftMessages. */
  readonly logWrites?: number | undefined;
  readonly capacityBytes?: number | undefined;
  readonly heldImages?: number | undefined;
}

export interface RaftBatch extends SenderFacts {
  /** The database that the messages belong to. The main database is 0. */
  readonly group: number;
  readonly messages: readonly Message[];
}

const NO_ENTRIES: readonly Entry[] = [];

/** Converts a decoded batch. Entry payloads remain views of the received bytes. */
export function toRaftBatch(batch: RaftMessages): RaftBatch {
  return { ...batch, messages: batch.messages.map(fromFields) };
}

function fromFields(fields: RaftMessage): Message {
  const { from, to, term, index, logTerm, context } = fields;
  const { preVote, rejected } = fields;
  switch (fields.kind) {
    case "appendEntries": {
      const { entries, commit: leaderCommit } = fields;
      const [kind, prevLogIndex, prevLogTerm] = ["AppendEntries" as const, index, logTerm];
      const message = { kind, from, to, term, prevLogIndex, prevLogTerm, entries, leaderCommit };
      if (entries.every((entry) => entry.kind !== "unknown")) return message as Message;
      return { ...message, entries: NO_ENTRIES, hasUnknownEntry: true };
    }
    case "appendEntriesResult": {
      const { hintIndex, hintTerm } = fields;
      const kind = "AppendEntriesResult";
      const message = { kind, from, to, term, index, rejected, hintIndex, hintTerm } as const;
      return fields.awaitsCommit ? { ...message, awaitsCommit: true } : message;
    }
    case "heartbeat": {
      const leaderCommit = fields.commit;
      return { kind: "Heartbeat", from, to, term, leaderCommit, readPosition: context };
    }
    case "heartbeatResult": {
      const message = { kind: "HeartbeatResult", from, to, term, readPosition: context } as const;
      return fields.receiving ? { ...message, isReceiving: true } : message;
    }
    case "requestVote": {
      const { transfer } = fields;
      const [lastLogIndex, lastLogTerm] = [index, logTerm];
      return { kind: "RequestVote", from, to, term, preVote, lastLogIndex, lastLogTerm, transfer };
    }
    case "requestVoteResult": {
      const [commitIndex, commitTerm] = [fields.commit, logTerm];
      const kind = "RequestVoteResult";
      return { kind, from, to, term, preVote, rejected, commitIndex, commitTerm };
    }
    case "readIndex":
      return { kind: "ReadIndex", from, to, term, context };
    case "readIndexResult":
      return { kind: "ReadIndexResult", from, to, term, context, index };
    case "timeoutNow":
      return { kind: "TimeoutNow", from, to, term };
    case "installSnapshot": {
      const [lastIncludedIndex, lastIncludedTerm] = [index, logTerm];
      return { kind: "InstallSnapshot", from, to, term, lastIncludedIndex, lastIncludedTerm };
    }
    default:
      return unreachable(fields.kind);
  }
}

const KINDS: { readonly [kind in Message["kind"]]: RaftMessageKind } = {
  AppendEntries: "appendEntries",
  AppendEntriesResult: "appendEntriesResult",
  Heartbeat: "heartbeat",
  HeartbeatResult: "heartbeatResult",
  RequestVote: "requestVote",
  RequestVoteResult: "requestVoteResult",
  ReadIndex: "readIndex",
  ReadIndexResult: "readIndexResult",
  TimeoutNow: "timeoutNow",
  InstallSnapshot: "installSnapshot",
};

function toFields(message: Message): RaftMessage {
  const fields = {
    kind: KINDS[message.kind],
    from: message.from,
    to: message.to,
    term: message.term,
    index: 0,
    logTerm: 0,
    commit: 0,
    hintIndex: 0,
    hintTerm: 0,
    context: 0,
    rejected: false,
    preVote: false,
    transfer: false,
    receiving: false,
    awaitsCommit: false,
    entries: NO_ENTRIES,
  };
  switch (message.kind) {
    case "AppendEntries":
      fields.index = message.prevLogIndex;
      fields.logTerm = message.prevLogTerm;
      fields.commit = message.leaderCommit;
      fields.entries = message.entries;
      return fields;
    case "AppendEntriesResult":
      fields.index = message.index;
      fields.hintIndex = message.hintIndex;
      fields.hintTerm = message.hintTerm;
      fields.rejected = message.rejected;
      fields.awaitsCommit = message.awaitsCommit === true;
      return fields;
    case "Heartbeat":
      fields.commit = message.leaderCommit;
      fields.context = message.readPosition;
      return fields;
    case "HeartbeatResult":
      fields.context = message.readPosition;
      fields.receiving = message.isReceiving === true;
      return fields;
    case "RequestVote":
      fields.index = message.lastLogIndex;
      fields.logTerm = message.lastLogTerm;
      fields.preVote = message.preVote;
      fields.transfer = message.transfer;
      return fields;
    case "RequestVoteResult":
      fields.logTerm = message.commitTerm;
      fields.commit = message.commitIndex;
      fields.rejected = message.rejected;
      fields.preVote = message.preVote;
      return fields;
    case "ReadIndex":
      fields.context = message.context;
      return fields;
    case "ReadIndexResult":
      fields.index = message.index;
      fields.context = message.context;
      return fields;
    case "TimeoutNow":
      return fields;
    case "InstallSnapshot":
      fields.index = message.lastIncludedIndex;
      fields.logTerm = message.lastIncludedTerm;
      return fields;
    default:
      return unreachable(message);
  }
}

/** Returns a lower bound on the encoded size of a message. */
function payloadBytes(message: Message): number {
  if (message.kind !== "AppendEntries") return 0;
  let bytes = 0;
  for (const { payload } of message.entries) bytes += payload.length;
  return bytes;
}

/**
 * Writes the fields of RaftMessages, adding messages from index `from` until their total size
 * reaches `bytesMax`.
 * @returns the number of messages written, which is at least one even if that message exceeds the
 *   limit
 */
export function writeRaftBatch(
  writer: MessageWriter,
  messages: readonly Message[],
  from: number,
  { clockMs, lowSpace, logWrites, capacityBytes, heldImages }: SenderFacts,
  bytesMax: number,
): number {
  const begin = writer.length;
  const head = { group: 0, messages: [], clockMs, lowSpace, logWrites, capacityBytes, heldImages };
  RaftMessagesCodec.write(head, writer);
  for (let at = from; at < messages.length; at += 1) {
    const message = messages[at] as Message;
    const before = writer.length;
    const atLeast = payloadBytes(message);
    const body = writer.beginMessage(RAFT_MESSAGES.messages, atLeast);
    RaftMessageCodec.write(toFields(message), writer);
    writer.endMessage(body, atLeast);
    if (at === from || writer.length - begin <= bytesMax) continue;
    writer.truncate(before);
    return at - from;
  }
  return messages.length - from;
}
