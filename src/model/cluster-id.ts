/**
 * Ids of clusters that `balsa recover` makes. Such an id begins with the second half of its predecessor's,
 * so nodes and clients of the old cluster recognize its successor.
 */

const HALF = 16;

/** `random`: at least 16 hexadecimal digits. */
export function successorId(before: string, random: string): string {
  return before.slice(HALF) + random.slice(0, HALF);
}

export function isSuccessor(id: string, before: string): boolean {
  return before.length === 2 * HALF && id !== before && id.startsWith(before.slice(HALF));
}
