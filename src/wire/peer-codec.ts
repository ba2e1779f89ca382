/**
 * Messages between nodes: balsa.v1.PeerFrame after its length, a big-endian number of four bytes.
 *
 * The node that connects sends PEER_MAGIC before its first frame, so that one port serves peers and gRPC.
 */

import type { FormRequest } from "../ports/transport.ts";
import type { Message } from "../raft/message.ts";
import { encodeFrame } from "./framing.ts";
import { PeerFrameCodec } from "./generated/codecs.ts";
import type { PeerFrame } from "./generated/messages.ts";
import { PEER_FRAME } from "./generated/tags.ts";
import { MessageReader, malformed } from "./message-reader.ts";
import { type RaftBatch, type SenderFacts, toRaftBatch, writeRaftBatch } from "./raft-codec.ts";

/** First on every connection that a node opens to another. Its first byte begins neither HTTP nor TLS. */
export const PEER_MAGIC: Buffer = Buffer.from("\0balsa\r\n", "latin1");

/** Version of the frames below. Nodes of different versions refuse each other. */
export const PEER_VERSION = 2;

/** Largest frame that is accepted: a log entry is below 8 MiB, and senders cut at 1 MB where they can. */
export const FRAME_BYTES_MAX: number = 16 * 1024 * 1024;

/** The frames other than Raft's messages. */
type ControlMessage =
  | Exclude<PeerFrame["body"], { readonly kind: "raft" | "form" }>
  | { readonly kind: "form"; readonly form: FormRequest };

export type PeerMessage =
  | ControlMessage
  | { readonly kind: "raft"; readonly raft: RaftBatch }
  /** A frame of a later version, which is skipped. */
  | { readonly kind?: never };

type Content<K> = Extract<ControlMessage, { kind: K }> extends infer M ? M[K & keyof M] : never;

const KNOWN_TAGS: readonly number[] = Object.values(PEER_FRAME);

export function encodePeerFrame<K extends ControlMessage["kind"]>(
  kind: K,
  content: Content<K>,
): Buffer {
  const body = { kind, [kind]: content } as unknown as PeerFrame["body"];
  return encodeFrame((writer) => PeerFrameCodec.write({ body }, writer));
}

export interface RaftFrame {
  readonly frame: Buffer;
  /** Messages in it. */
  readonly count: number;
}

/** Encodes messages into frames of about `bytesMax`. */
export function encodeRaftFrames(
  messages: readonly Message[],
  facts: SenderFacts,
  bytesMax: number,
): RaftFrame[] {
  const frames: RaftFrame[] = [];
  for (let from = 0; from < messages.length; ) {
    let count = 0;
    const frame = encodeFrame((writer) => {
      const begin = writer.beginMessage(PEER_FRAME.raft);
      count = writeRaftBatch(writer, messages, from, facts, bytesMax);
      writer.endMessage(begin);
    });
    frames.push({ frame, count });
    from += count;
  }
  return frames;
}

/** @param bytes one frame, without its length. @throws BalsaError PROTOCOL if it is none. */
export function decodePeerFrame(bytes: Uint8Array): PeerMessage {
  if (isUnknown(bytes)) return {};
  const { body } = PeerFrameCodec.decode(bytes);
  if (body.kind === "raft") return { kind: "raft", raft: toRaftBatch(body.raft) };
  if (body.kind !== "form") return body;
  const { phase } = body.form;
  if (phase !== "forming" && phase !== "formed") throw malformed(`a form in the phase ${phase}`);
  return { kind: "form", form: { ...body.form, phase } };
}

/** Whether the frame has no field that this version knows. */
function isUnknown(bytes: Uint8Array): boolean {
  const reader = new MessageReader(bytes);
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (KNOWN_TAGS.includes(tag)) return false;
    reader.skip(tag);
  }
  return true;
}
