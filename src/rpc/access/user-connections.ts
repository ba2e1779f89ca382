/** The connections of each user. When a node has no room for a new connection, the user with the most loses one. */

interface UserSocket {
  destroy(): unknown;
  once(event: "close", listener: () => void): unknown;
}

export class UserConnections {
  /** Each set is in the order of arrival. */
  readonly #open = new Map<string, Set<UserSocket>>();
  readonly #users = new Map<string, string>();

  /** The user of the connection from this `HOST:PORT`. */
  userOf(remote: string): string | undefined {
    return this.#users.get(remote);
  }

  add(user: string, remote: string, socket: UserSocket): void {
    this.#users.set(remote, user);
    const sockets = this.#open.get(user) ?? new Set();
    this.#open.set(user, sockets.add(socket));
    socket.once("close", () => {
      this.#users.delete(remote);
      if (sockets.delete(socket) && sockets.size === 0) this.#open.delete(user);
    });
  }

  /** Closes the newest connection of the user with the most, but never a user's last. @returns false if there is none */
  closeExcess(): boolean {
    let most = new Set<UserSocket>();
    for (const sockets of this.#open.values()) if (sockets.size > most.size) most = sockets;
    const newest = [...most].at(-1);
    if (newest === undefined || most.size === 1) return false;
    most.delete(newest);
    newest.destroy();
    return true;
  }
}
