/** Opens an attacker's connections to a node, with or without TLS and credentials. */

import { connect, type Socket } from "node:net";
import { Duplex } from "node:stream";
import { connect as connectTls, type TLSSocket } from "node:tls";
import type { SecurityOptions, TlsOptions } from "../../../src/client/index.ts";
import { parseAddress } from "../../../src/rpc/addresses.ts";
import { TlsCredentials } from "../../../src/tls/credentials.ts";

export interface Target {
  /** HOST:PORT */
  readonly address: string;
  readonly random: () => number;
  /**
   * Credentials that grant no rights, such as a random token, a removed token or a foreign
   * certificate.
   */
  readonly strangers: readonly SecurityOptions[];
  /** Credentials with the `read` role. */
  readonly reader: SecurityOptions;
  /** The certificate of another node. */
  readonly node: SecurityOptions;
  /** Receives what the node has sent. */
  inspect(bytes: Buffer, isReader?: boolean): void;
}

/** The maximum time for which an attacker's connection stays open. */
const CONNECTION_MS_MAX = 15_000;
/** This must exceed the length of the strings that `Target.inspect` searches for. */
const OVERLAP = 100;

export function integer(random: () => number, below: number): number {
  return Math.floor(random() * below);
}

export function pick<T>(random: () => number, from: readonly T[]): T {
  return from[integer(random, from.length)] as T;
}

export function randomBytes(random: () => number, length: number): Buffer {
  return Buffer.from(Array.from({ length }, () => integer(random, 256)));
}

/** Changes, removes, repeats or inserts some bytes. */
export function mutate(random: () => number, bytes: Buffer): Buffer {
  let changed = Buffer.from(bytes);
  for (let left = 1 + integer(random, 4); left > 0; left -= 1) {
    const at = integer(random, changed.length + 1);
    const to = at + integer(random, 20);
    const way = integer(random, 5);
    if (way === 0) changed = changed.subarray(0, at);
    else if (way === 1) changed = Buffer.concat([changed.subarray(0, at), changed.subarray(to)]);
    else if (way === 2) changed = Buffer.concat([changed.subarray(0, to), changed.subarray(at)]);
    else if (at < changed.length) changed[at] = pick(random, [0, 1, 0x7f, 0x80, 0xff, to & 0xff]);
  }
  return changed;
}

/** Resolves when the connection has closed, or after `ms` at the latest. */
export function closed(socket: Socket, ms = CONNECTION_MS_MAX): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(() => socket.destroy(), ms);
    socket.once("close", () => {
      clearTimeout(timer);
      resolve();
    });
    if (socket.destroyed) resolve();
  });
}

export function openPlain({ address }: Target): Socket {
  const socket = connect(parseAddress(address));
  socket.on("error", () => {});
  return socket;
}

/** Resolves after the handshake, even if it failed. */
export function openTls(
  { address }: Target,
  { tls }: SecurityOptions,
  alpn: readonly string[] = [],
  through?: Duplex,
): Promise<TLSSocket> {
  const options = { ...parseAddress(address), ALPNProtocols: [...alpn], rejectUnauthorized: false };
  const secureContext = new TlsCredentials(tls as TlsOptions).context;
  const socket = connectTls({ ...options, secureContext, ...(through && { socket: through }) });
  return new Promise((resolve) => {
    socket.on("error", () => {});
    socket.once("close", () => resolve(socket));
    socket.once("secureConnect", () => resolve(socket));
    setTimeout(() => resolve(socket), CONNECTION_MS_MAX).unref();
  });
}

/** Passes everything that the node sends to `inspect`. */
export function inspectAll(socket: Socket, { inspect }: Target, isReader = false): void {
  let end = Buffer.alloc(0);
  socket.on("data", (chunk: Buffer) => {
    const seen = Buffer.concat([end, chunk]);
    inspect(seen, isReader);
    end = seen.subarray(-OVERLAP);
  });
}

/**
 * Writes and ignores errors. Resolves when the kernel has accepted the bytes or the connection is
 * closed.
 */
export function send(socket: Socket, bytes: Buffer | string): Promise<void> {
  return new Promise((resolve) => {
    if (socket.destroyed || !socket.writable) return resolve();
    socket.once("close", resolve);
    socket.write(bytes, () => {
      socket.off("close", resolve);
      resolve();
    });
  });
}

/** Opens a connection that corrupts its bytes after the first `intact` writes. */
export function mangled(target: Target, intact: number): Duplex {
  const socket = openPlain(target);
  let writes = 0;
  const duplex = new Duplex({
    read() {},
    write(chunk: Buffer, _encoding, done) {
      writes += 1;
      socket.write(writes > intact ? mutate(target.random, chunk) : chunk);
      done();
    },
    final(done) {
      socket.end();
      done();
    },
    destroy(_error, done) {
      socket.destroy();
      done(null);
    },
  });
  duplex.on("error", () => {});
  socket.on("data", (chunk) => duplex.push(chunk));
  socket.on("close", () => duplex.destroy());
  return duplex;
}

/** Captures the first bytes that a TLS client sends. */
export async function clientHello({ reader }: Target): Promise<Buffer> {
  return new Promise((resolve) => {
    const duplex = new Duplex({
      read() {},
      write(chunk: Buffer, _encoding, done) {
        done();
        resolve(chunk);
        setImmediate(() => socket.destroy());
      },
    });
    const secureContext = new TlsCredentials({ ca: reader.tls?.ca ?? "" }).context;
    const socket = connectTls({ socket: duplex, secureContext });
    socket.on("error", () => {});
  });
}
