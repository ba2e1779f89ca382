/** Reads and writes orders and stock. The tables are defined in migrations/. */

import type { Database } from "balsa";

export interface Order {
  /** The customer's client chooses the id, so that it can safely resend the same order. */
  readonly id: string;
  readonly item: string;
  readonly quantity: number;
}

/**
 * Places an order, unless an order with this id already exists.
 *
 * @returns the stored order, or null if there is not enough stock
 */
export async function placeOrder(db: Database, order: Order): Promise<Order | null> {
  const { id, item, quantity } = order;
  return db.transaction(
    async (tx) => {
      const known = await tx.prepare<Order>("SELECT * FROM orders WHERE id = ?").get(id);
      if (known !== undefined) return known;
      const take = "UPDATE stock SET quantity = quantity - ? WHERE item = ? AND quantity >= ?";
      const { changes } = await tx.prepare(take).run(quantity, item, quantity);
      if (changes === 0) return null;
      await tx.prepare("INSERT INTO orders VALUES (?, ?, ?)").run(id, item, quantity);
      return order;
    },
    // The callback is retried if another order changes the same rows or the leader fails.
    { locking: "optimistic", retries: 10 },
  );
}

export async function findOrder(db: Database, id: string): Promise<Order | undefined> {
  return db.prepare<Order>("SELECT * FROM orders WHERE id = ?").get(id);
}

export async function stockOf(db: Database, item: string): Promise<number | undefined> {
  const query = db.prepare<{ quantity: number }>("SELECT quantity FROM stock WHERE item = ?");
  return (await query.get(item))?.quantity;
}
