/** The procedures that the nodes load. This file is JavaScript because Node 20 cannot load TypeScript. */

export function transfer(tx, from, to) {
  const { balance } = tx.prepare("SELECT balance FROM account WHERE id = ?").get(from);
  if (balance < 1) throw new Error("insufficient funds");
  tx.prepare("UPDATE account SET balance = balance - 1 WHERE id = ?").run(from);
  tx.prepare("UPDATE account SET balance = balance + 1 WHERE id = ?").run(to);
  tx.prepare("INSERT INTO history (a, b) VALUES (?, ?)").run(from, to);
}
