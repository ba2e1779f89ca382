/** Orders and stock, in the tables of migrations/. */

import type { Database } from "balsa";

export interface Order {
  /** Chosen by the customer's client, so that it can send the same order again. */
  readonly id: string;
  readonly item: string;
  readonly quantity: number;
}

/**
 * Places an order, unless an order with this id exists already.
 *
 * @returns the order as it is stored; null if there is not enough in stock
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
    // If another order changes the same rows, or the leader fails, the function runs again.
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
