/**
 * Codec for messages between nodes. Each is a balsa.v1.PeerFrame preceded by its length as a
 * four-byte big-endian integer.
 *
 * The connecting node sends PEER_MAGIC before its first frame, so that a single port can serve both
 * peers and gRPC.
 */

import type { FormRequest } from "../ports/transport.ts";
import type { Message } from "../raft/message.ts";
import { encodeFrame } from "./framing.ts";
import { PeerFrameCodec } from "./generated/codecs.ts";
import type { PeerFrame } from "./generated/messages.ts";
import { PEER_FRAME } from "./generated/tags.ts";
import { MessageReader, malformed } from "./message-reader.ts";
import { type RaftBatch, type SenderFacts, toRaftBatch, writeRaftBatch } from "./raft-codec.ts";

/** The first bytes of every peer connection. Neither HTTP nor TLS can start with a zero byte. */
export const PEER_MAGIC: Buffer = Buffer.from("\0balsa\r\n", "latin1");

/** The peer protocol version. Nodes with different versions reject each other's connections. */
export const PEER_VERSION = 5;

/**
 * Maximum accepted frame size. Log entries are smaller than 8 MiB, and senders split frames at 1 MB
 * where possible.
 */
export const FRAME_BYTES_MAX: number = 16 * 1024 * 1024;
/**
 * The limit for the frames in which a node describes itself, because the receiver keeps their
 * fields even for untrusted ids.
 */
export const HELLO_BYTES_MAX: number = 64 * 1024;
const IDENTITY_TAGS = [PEER_FRAME.hello, PEER_FRAME.form, PEER_FRAME.formResult];

/** All frames other than Raft messages. */
type ControlMessage =
  | Exclude<PeerFrame["body"], { readonly kind: "raft" | "form" }>
  | { readonly kind: "form"; readonly form: FormRequest };

export type PeerMessage =
  | ControlMessage
  | { readonly kind: "raft"; readonly raft: RaftBatch }
  /** A frame type from a newer version. Such frames are skipped. */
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
  /** The number of messages in the frame. */
  readonly count: number;
}

/** Encodes messages into frames of about `bytesMax` bytes each. */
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

/**
 * Decodes a frame without its length prefix.
 * @throws BalsaError PROTOCOL if the frame is malformed
 */
export function decodePeerFrame(bytes: Uint8Array): PeerMessage {
  if (!hasTag(bytes, KNOWN_TAGS)) return {};
  if (bytes.length > HELLO_BYTES_MAX && hasTag(bytes, IDENTITY_TAGS))
    throw malformed(`a frame that describes a node has more than ${HELLO_BYTES_MAX} bytes`);
  const { body } = PeerFrameCodec.decode(bytes);
  if (body.kind === "raft") return { kind: "raft", raft: toRaftBatch(body.raft) };
  if (body.kind !== "form") return body;
  const { phase } = body.form;
  if (phase !== "forming" && phase !== "formed")
    throw malformed(`invalid phase ${phase} in a Form message`);
  return { kind: "form", form: { ...body.form, phase } };
}

function hasTag(bytes: Uint8Array, tags: readonly number[]): boolean {
  const reader = new MessageReader(bytes);
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tags.includes(tag)) return true;
    reader.skip(tag);
  }
  return false;
}
