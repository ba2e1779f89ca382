/** A framed TCP connection between two nodes. Either node may have opened it. */

import type { Socket } from "node:net";
import type { FrameParser } from "../std/frame-parser.ts";
import { SlowArrival } from "../std/slow-arrival.ts";
import { parseFrames } from "../wire/framing.ts";

/** Idle time after which the kernel sends keepalive probes. */
const TCP_KEEPALIVE_MS = 10_000;

/** Maximum replies that wait for the kernel to accept them. */
const REPLIES_MAX = 64;

export interface FrameConnectionEvents<Frame> {
  frame(frame: Frame): void;
  /** Called repeatedly while a frame is arriving slowly. */
  receiving?(): void;
  /**
   * Called once if the connection ends other than through `finish` or `destroy`. No events follow.
   */
  ended(reason: string): void;
}

export class FrameConnection<Frame> {
  readonly #socket: Socket;
  readonly #events: FrameConnectionEvents<Frame>;
  readonly #parser: FrameParser;
  readonly #arrival = new SlowArrival(() => this.#events.receiving?.());
  /** Frames that have been received but not yet delivered. */
  #frames: Frame[] = [];
  /** Maximum size of one frame. */
  bytesMax: number;
  #replies = 0;
  #over = false;

  /**
   * @param socket a connected socket, which is not read until `start` is called
   * @param bytesMax the maximum size of a frame
   */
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

  /**
   * @param silenceMs closes the connection if nothing is received for this long; 0 disables the
   *   timeout
   */
  start(silenceMs = 0): void {
    const socket = this.#socket;
    socket.setNoDelay(true);
    socket.setKeepAlive(true, TCP_KEEPALIVE_MS);
    socket.setTimeout(silenceMs, () => this.#end(`no data received for ${silenceMs} ms`));
    socket.on("data", (chunk: Buffer) => this.#receive(chunk));
    socket.on("end", () => this.#end("the other node closed the connection"));
    socket.on("error", (error) => this.#end(error.message));
    socket.on("close", () => this.#end("the connection was lost"));
    socket.resume();
  }

  /** The `host:port` of the remote end. */
  get remote(): string {
    return `${this.#socket.remoteAddress ?? "?"}:${this.#socket.remotePort ?? 0}`;
  }

  /** Number of written bytes that the kernel has not accepted yet. */
  get queuedBytes(): number {
    return this.#socket.writableLength;
  }

  /** @param taken called when the kernel has accepted the frame */
  write(frame: Buffer, taken?: () => void): void {
    if (!this.#over) this.#socket.write(frame, taken && ((error) => error || taken()));
  }

  /**
   * Writes a frame that the other side has caused. It is dropped if that side keeps sending without
   * reading.
   */
  reply(frame: Buffer): void {
    if (this.#replies >= REPLIES_MAX) return;
    this.#replies += 1;
    this.write(frame, () => {
      this.#replies -= 1;
    });
  }

  /**
   * Flushes pending writes, closes the connection and calls `done`. The socket is destroyed if it
   * is still open after `graceMs`.
   */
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

  /** Closes the connection immediately. */
  destroy(): void {
    this.#over = true;
    this.#socket.destroy();
  }

  /**
   * Decodes all frames before delivering any, so that an error thrown by a handler is not blamed on
   * the other node.
   */
  #receive(chunk: Buffer): void {
    if (this.#over) return;
    let broken: string | null = null;
    try {
      this.#parser.push(chunk);
    } catch (error) {
      broken = error instanceof Error ? error.message : String(error);
    }
    if (this.#frames.length > 0) this.#arrival.reset();
    else if (broken === null) this.#arrival.received();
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
