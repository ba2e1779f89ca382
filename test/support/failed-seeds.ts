/**
 * Every seed that has ever failed, by test. CI runs them all; add a seed here when `make soak` finds one.
 *
 * A change of the code can change what a seed does, so each fault also needs a test of its own.
 */

export const FAILED_SEEDS = {
  simulator: [
    // A digest of one content check was published for the next.
    1588, 2011,
    // A timer was too short to advance the virtual clock.
    2119,
    // The simulator miscounted broken nodes.
    3106,
    // A snapshot of the simulator's model shared a session object with its source.
    9025,
    // A reader of the simulator kept the file that a snapshot had replaced.
    9368, 10256,
    // A repaired node served reads before it had applied later entries.
    2055842874,
    // A follower with a hung disk kept an old leader in office.
    2099028733,
  ],
  determinism: [
    // State of FTS5 outlived a rollback.
    60027,
  ],
  differential: [],
} satisfies Record<string, number[]>;

/** For every other random test: its file, and the seed that `make soak` printed. `make e2e` repeats the file in full. */
export const FAILED_SOAKS: readonly { readonly file: string; readonly seed: number }[] = [];

/** Seeds 1 to `count`, and those that have failed. */
export function fixedSeeds(test: keyof typeof FAILED_SEEDS, count: number): number[] {
  const first = Array.from({ length: count }, (_, at) => at + 1);
  return [...new Set([...first, ...FAILED_SEEDS[test]])];
}
