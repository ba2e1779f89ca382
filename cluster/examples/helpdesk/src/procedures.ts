/**
 * Transactions that run on the leader, in one round trip. The nodes load this module; the service
 * imports only its types.
 */

import type { ProcedureTransaction } from "balsa";

interface Claim {
  reference: string;
  subject: string;
}

/**
 * Returns the agent's open ticket, or assigns the most urgent one. Returns null if no ticket is
 * waiting.
 */
export function claimTicket(tx: ProcedureTransaction, agent: string): Claim | null {
  const current = tx.sql<Claim>`
    SELECT reference, subject FROM ticket WHERE agent = ${agent} AND closed_at IS NULL`.get();
  if (current !== undefined) return current;

  const next = tx.sql<Claim>`
    SELECT reference, subject FROM ticket WHERE agent IS NULL AND closed_at IS NULL
    ORDER BY is_urgent DESC, id LIMIT 1`.get();
  if (next === undefined) return null;
  tx.sql`UPDATE ticket SET agent = ${agent} WHERE reference = ${next.reference}`.run();
  return next;
}
