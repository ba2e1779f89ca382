/**
 * Refuses a connection and sends the reason in the client's own protocol, so that the client can
 * display it.
 */

import { performServerHandshake } from "node:http2";
import type { Socket } from "node:net";
import { status } from "@grpc/grpc-js";
import { encodePeerFrame } from "../wire/peer-codec.ts";
import { encodeSnapshotFrame } from "../wire/snapshot-codec.ts";

export type Protocol = "http2" | "peer" | "snapshot" | "http1";

/** Time allowed for the client to read the reason and close the connection. */
const GRACE_MS = 1_000;
/** Time allowed for a gRPC client to make its first call, which may come well after it connects. */
const CALL_MS = 5_000;

export function refuseConnection(socket: Socket, protocol: Protocol, reason: string): void {
  switch (protocol) {
    case "http2":
      refuseCalls(socket, reason);
      return;
    case "peer":
      turnAway(socket, encodePeerFrame("refused", { reason }));
      return;
    case "snapshot":
      turnAway(socket, encodeSnapshotFrame({ kind: "refusal", refusal: { reason } }));
      return;
    case "http1":
      turnAway(socket, badRequest(reason));
      return;
  }
}

/** Answers each gRPC call with UNAUTHENTICATED. */
function refuseCalls(socket: Socket, reason: string): void {
  closeAfter(socket, CALL_MS);
  const session = performServerHandshake(socket);
  session.on("error", () => {});
  session.on("stream", (stream) => {
    stream.on("error", () => {});
    // The client has reset the stream, so responding would throw.
    if (stream.destroyed || stream.closed) return void stream.destroy();
    const headers = {
      ":status": 200,
      "content-type": "application/grpc",
      "grpc-status": status.UNAUTHENTICATED,
      "grpc-message": encodeURI(reason),
    };
    stream.respond(headers, { endStream: true });
  });
}

function badRequest(text: string): string {
  const length = Buffer.byteLength(text);
  const headers = `Content-Type: text/plain\r\nContent-Length: ${length}\r\nConnection: close`;
  return `HTTP/1.1 400 Bad Request\r\n${headers}\r\n\r\n${text}`;
}

/**
 * Sends `answer` and closes the socket. Further input is drained, because closing with unread bytes
 * would lose the response.
 */
export function turnAway(socket: Socket, answer: string | Buffer): void {
  closeAfter(socket, GRACE_MS);
  socket.on("data", () => {});
  socket.resume();
  socket.end(answer);
}

function closeAfter(socket: Socket, ms: number): void {
  const timer = setTimeout(() => socket.destroy(), ms);
  socket.once("close", () => clearTimeout(timer));
}
