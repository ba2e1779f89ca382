/** Tracks authenticated connections and the user that each one is charged to. */

import type { Credentials } from "./credentials.ts";
import type { StrangerSocket } from "./strangers.ts";

export interface UserConnection {
  readonly socket: StrangerSocket;
  /** The credentials of the connection's most recent call. */
  credentials: Credentials;
  /** Whether the most recent call was made by an administrator. */
  isAdmin: boolean;
  /**
   * The first non-administrator to use the connection. Undefined if there has been none or the
   * connection belongs to a node.
   */
  user: string | undefined;
}

export class UserConnections {
  /** Keyed by `HOST:PORT`, in order of arrival. */
  readonly #open = new Map<string, UserConnection>();

  add(remote: string, socket: StrangerSocket, credentials: Credentials): void {
    this.#open.set(remote, { socket, credentials, isAdmin: false, user: undefined });
    socket.once("close", () => {
      if (this.#open.get(remote)?.socket === socket) this.#open.delete(remote);
    });
  }

  get(remote: string): UserConnection | undefined {
    return this.#open.get(remote);
  }

  /** Stops tracking the matching connections and returns their sockets. */
  take(matches: (connection: UserConnection) => boolean): StrangerSocket[] {
    const found = [...this.#open].filter(([, connection]) => matches(connection));
    for (const [remote] of found) this.#open.delete(remote);
    return found.map(([, { socket }]) => socket);
  }

  /**
   * Closes the newest connection of the user with the most connections, but never a user's only
   * connection.
   * @returns false if no connection was closed
   */
  closeExcess(): boolean {
    const counts = new Map<string, number>();
    let most: { readonly remote: string; readonly count: number } | null = null;
    for (const [remote, { user }] of this.#open) {
      if (user === undefined) continue;
      const count = (counts.get(user) ?? 0) + 1;
      counts.set(user, count);
      if (count >= (most?.count ?? 2)) most = { remote, count };
    }
    if (most === null) return false;
    this.#open.get(most.remote)?.socket.destroy();
    return this.#open.delete(most.remote);
  }
}
