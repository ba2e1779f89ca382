/** Prints the result of a restore, for every command that runs one. */

import { formatTime } from "../archive/coverage.ts";
import type { Restored } from "../archive/restore.ts";
import type { RestoredCluster } from "../recovery/restore.ts";
import { formatUsers } from "./commands/user.ts";
import { EXIT, type ExitCode, type Output } from "./result.ts";

export function reportRestore(
  what: string,
  restored: Restored | RestoredCluster,
  { json = false, path }: { readonly json?: boolean; readonly path?: string },
  output: Output,
): void {
  const { index, timeMs, plan, next, verifiedIndex, warnings } = restored;
  const damaged = restored.damaged.length > 0;
  const time = formatTime(timeMs);
  const { users, revoked }: Partial<RestoredCluster> = restored;
  if (json) {
    const applied = index - plan.base.index;
    const lost = restored.lost.map(({ name }) => name);
    const result = { path, index, time, applied, verifiedIndex, damaged, lost, warnings };
    return output.out(`${JSON.stringify({ ...result, users, revoked })}\n`);
  }
  const except = restored.lost.map(({ name }) => name).join(", ");
  output.out(
    `${what} as of entry ${index}, committed at ${time}${except && `, WITHOUT ${except}`}\n`,
  );
  if (next !== null) {
    output.out(`first write not included: entry ${next.index} (${formatTime(next.timeMs)})\n`);
  }
  output.out(`${comparisonText(restored)}\n`);
  const first = (verifiedIndex ?? plan.base.index) + 1;
  if (first <= index) {
    output.out(
      `entries ${first} to ${index} applied: their results and row counts match, their stored values were not compared\n`,
    );
  }
  if (users === undefined) return;
  output.out(["restored users and tokens:\n", ...formatUsers(users)]);
  if (revoked?.length)
    output.out(["left out, to keep later revocations:\n", ...revoked.map((one) => `  ${one}\n`)]);
}

function comparisonText({ verifiedIndex, matchesManifest, plan: { base } }: Restored): string {
  if (verifiedIndex !== null) {
    return `stored values verified as of entry ${verifiedIndex}: they match a digest that a majority of nodes confirmed`;
  }
  if (!matchesManifest) return "no stored values were compared";
  return `stored values as of entry ${base.index} match those that node ${base.node} had; no other node has confirmed them`;
}

/**
 * Names the databases that a new cluster lacks.
 * @returns `failed` if one is damaged or unintentionally missing
 */
export function reportLost(
  { lost, damaged }: Restored,
  without: readonly string[],
  output: Output,
): ExitCode {
  for (const { name, reason } of lost)
    output.err(
      `database "${name}" was NOT restored, and is out of service until it is replaced or dropped: ${reason}\n`,
    );
  return damaged.length > 0 || lost.some(({ name }) => !without.includes(name))
    ? EXIT.failed
    : EXIT.ok;
}
