/** A TCP connection between two nodes that carries frames, opened by either. */

import type { Socket } from "node:net";
import type { FrameParser } from "../std/frame-parser.ts";
import { parseFrames } from "../wire/framing.ts";

/** Idle time after which the kernel probes the other end. */
const TCP_KEEPALIVE_MS = 10_000;

export interface FrameConnectionEvents<Frame> {
  frame(frame: Frame): void;
  /** The connection ended, not by `finish` or `destroy`. Once, and the last call. */
  ended(reason: string): void;
}

export class FrameConnection<Frame> {
  readonly #socket: Socket;
  readonly #events: FrameConnectionEvents<Frame>;
  readonly #parser: FrameParser;
  /** Received and not delivered yet. */
  #frames: Frame[] = [];
  /** Maximum size of one frame. */
  bytesMax: number;
  #over = false;

  /** @param socket connected. Nothing is read before `start`. @param bytesMax of one frame. */
  constructor(
    socket: Socket,
    decode: (bytes: Buffer) => Frame,
    bytesMax: number,
    events: FrameConnectionEvents<Frame>,
  ) {
    this.#socket = socket;
    this.#events = events;
    this.bytesMax = bytesMax;
    this.#parser = parseFrames(
      () => this.bytesMax,
      (bytes) => this.#frames.push(decode(bytes)),
    );
  }

  /** @param silenceMs ends the connection after so long without a byte; 0: never. */
  start(silenceMs = 0): void {
    const socket = this.#socket;
    socket.setNoDelay(true);
    socket.setKeepAlive(true, TCP_KEEPALIVE_MS);
    socket.setTimeout(silenceMs, () => this.#end(`silent for ${silenceMs} ms`));
    socket.on("data", (chunk: Buffer) => this.#receive(chunk));
    socket.on("end", () => this.#end("the other node closed the connection"));
    socket.on("error", (error) => this.#end(error.message));
    socket.on("close", () => this.#end("the connection was cut"));
    socket.resume();
  }

  /** `host:port` of the other end. */
  get remote(): string {
    return `${this.#socket.remoteAddress ?? "?"}:${this.#socket.remotePort ?? 0}`;
  }

  /** Bytes written here that the kernel has not accepted yet. */
  get queuedBytes(): number {
    return this.#socket.writableLength;
  }

  /** Bytes that the kernel has accepted. */
  get takenBytes(): number {
    return this.#socket.bytesWritten - this.#socket.writableLength;
  }

  /** @param taken runs when the kernel has accepted the frame. */
  write(frame: Buffer, taken?: () => void): void {
    if (!this.#over) this.#socket.write(frame, taken && ((error) => error || taken()));
  }

  /** Ends after what was written; cut off if the other side has not closed within `graceMs`. Then `done`. */
  finish(graceMs: number, done: () => void = () => undefined): void {
    this.#over = true;
    if (this.#socket.destroyed) {
      setImmediate(done);
      return;
    }
    const timer = setTimeout(() => this.#socket.destroy(), graceMs);
    this.#socket.once("close", () => {
      clearTimeout(timer);
      done();
    });
    this.#socket.end();
  }

  /** Drops it at once. */
  destroy(): void {
    this.#over = true;
    this.#socket.destroy();
  }

  /** Frames are decoded first: an error that their receiver throws is not the other node's. */
  #receive(chunk: Buffer): void {
    if (this.#over) return;
    let broken: string | null = null;
    try {
      this.#parser.push(chunk);
    } catch (error) {
      broken = error instanceof Error ? error.message : String(error);
    }
    for (const frame of this.#frames.splice(0)) {
      if (this.#over) return;
      this.#events.frame(frame);
    }
    if (broken !== null) this.#end(broken);
  }

  #end(reason: string): void {
    if (this.#over) return;
    this.#over = true;
    this.#socket.destroy();
    this.#events.ended(reason);
  }
}
