/**
 * Ids for clusters created by `balsa recover`. Such an id begins with the second half of its
 * predecessor's id, so that the old cluster's nodes and clients can recognize its successor.
 */

const HALF = 16;

/**
 * Derives the id of the cluster that replaces `before`. `random` must have at least 16 hex digits.
 */
export function successorId(before: string, random: string): string {
  return before.slice(HALF) + random.slice(0, HALF);
}

export function isSuccessor(id: string, before: string): boolean {
  return before.length === 2 * HALF && id !== before && id.startsWith(before.slice(HALF));
}
