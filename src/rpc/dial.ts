/** Opens a connection to another node, using TLS if this node has certificates. */

import { connect, isIP, type Socket } from "node:net";
import { connect as connectTls } from "node:tls";
import type { NodeId } from "../raft/entry.ts";
import { lookup } from "../std/host-lookup.ts";
import { explainConnection, isWithoutTls } from "../tls/explain.ts";
import { identityOf, mismatchOf } from "../tls/identity.ts";
import { type Address, formatAddress } from "./addresses.ts";
import type { NodeTls } from "./node-tls.ts";

/** Exactly one of these callbacks is called, and only once. */
export interface DialEvents {
  connected(socket: Socket): void;
  failed(error: NodeJS.ErrnoException): void;
}

export interface Dialing {
  /** Destroys the socket, even if it is already connected. */
  cancel(): void;
}

/** @param to the node that is expected to answer, as identified by its certificate */
export function dialNode(
  to: NodeId,
  address: Address,
  tls: NodeTls | null,
  events: DialEvents,
): Dialing {
  const { host, port } = address;
  let socket: Socket;
  const dialPlain = () => {
    socket = connect({ host, port, lookup, noDelay: true });
    report(socket, "connect", events);
  };
  const dialSecure = (own: NodeTls) => {
    const { credentials, allowsPlain, plainNodes } = own;
    const name = isIP(host) === 0 ? { servername: host } : {};
    const secureContext = credentials.context;
    const secure = connectTls({ host, port, lookup, secureContext, ...name });
    socket = secure;
    report(socket, "secureConnect", {
      connected() {
        plainNodes.delete(formatAddress(address));
        const problem = own.track(secure, secureContext)
          ? problemOf(secure, to)
          : "its CA was removed";
        if (problem === null) return events.connected(secure);
        secure.destroy();
        events.failed(new Error(problem));
      },
      failed(error) {
        if (allowsPlain && isWithoutTls(error.message)) {
          plainNodes.add(formatAddress(address));
          return dialPlain();
        }
        const reason = explainConnection(error.message);
        events.failed(reason === null ? error : new Error(reason, { cause: error }));
      },
    });
  };
  if (tls === null) dialPlain();
  else dialSecure(tls);
  return { cancel: () => socket.destroy() };
}

function report(socket: Socket, event: "connect" | "secureConnect", events: DialEvents): void {
  let isOver = false;
  socket.once(event, () => {
    isOver = true;
    events.connected(socket);
  });
  // This listener is never removed, because the connection's owner does not attach its own listener
  // until later.
  socket.on("error", (error) => {
    if (!isOver) events.failed(error);
    isOver = true;
  });
}

/**
 * Returns the reason why the remote process cannot be the expected node, or null if its certificate
 * matches.
 */
function problemOf(socket: Socket, to: NodeId): string | null {
  const identity = identityOf(socket);
  if (identity.kind === "node") return mismatchOf(identity, to);
  return "the node did not present a node certificate: create one with balsa cert --nodes";
}
