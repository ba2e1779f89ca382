/** Counts of passed and failed tests, added up over several runs. */

export interface Tally {
  readonly passed: number;
  readonly failed: number;
  readonly skipped: number;
}

export function addTallies(tallies: readonly Tally[]): Tally {
  let passed = 0;
  let failed = 0;
  let skipped = 0;
  for (const tally of tallies) {
    passed += tally.passed;
    failed += tally.failed;
    skipped += tally.skipped;
  }
  return { passed, failed, skipped };
}

export function formatTally({ passed, failed, skipped }: Tally): string {
  const counts = `${passed} passed, ${failed} failed`;
  return skipped === 0 ? counts : `${counts}, ${skipped} skipped`;
}

/** Compares the applications whose name contains `only`, ignoring case, and prints each result. */
export async function tallyComparisons<T extends { readonly name: string }>(
  applications: readonly T[],
  only: string,
  compare: (application: T) => Promise<void>,
): Promise<Tally> {
  const tally = { passed: 0, failed: 0, skipped: 0 };
  for (const application of applications) {
    if (!application.name.toLowerCase().includes(only.toLowerCase())) continue;
    try {
      await compare(application);
      console.log(`--- ${application.name}: the same results and rows as on a file`);
      tally.passed += 1;
    } catch (error) {
      console.log(`--- ${application.name}: failed\n${(error as Error).message}`);
      tally.failed += 1;
    }
  }
  return tally;
}
