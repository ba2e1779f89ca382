/** Connections that have shown valid credentials, and the users towards whose shares they count. */

import type { Credentials } from "./credentials.ts";
import type { StrangerSocket } from "./strangers.ts";

export interface UserConnection {
  readonly socket: StrangerSocket;
  /** Of its latest call. */
  credentials: Credentials;
  /** Whether that call was an administrator's. */
  isAdmin: boolean;
  /** The first user other than an administrator that it has served; undefined: none, or it is a node's. */
  user: string | undefined;
}

export class UserConnections {
  /** By `HOST:PORT`, in the order of arrival. */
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

  /** Forgets the connections that match. @returns their sockets */
  take(matches: (connection: UserConnection) => boolean): StrangerSocket[] {
    const found = [...this.#open].filter(([, connection]) => matches(connection));
    for (const [remote] of found) this.#open.delete(remote);
    return found.map(([, { socket }]) => socket);
  }

  /** Closes the newest connection of the user with the most, but never a user's last. @returns false if there is none */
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
