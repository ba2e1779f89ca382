/**
 * Lists every seed that has ever failed, grouped by test. CI runs them all. Add a seed here when
 * `make soak` finds one.
 *
 * A code change can alter what a seed does, so each bug also needs its own test.
 */

export const FAILED_SEEDS = {
  simulator: [
    // A step of an aborted transaction was sent while its side writer had the previous one.
    1055420,
    // A stray marker made a new writer lend a staging file, which a later entry copied.
    1054044,
    // The digest from one content check was published for the next check.
    1588, 2011,
    // A timer was too short to advance the virtual clock.
    2119,
    // The simulator miscounted broken nodes.
    3106,
    // A snapshot in the simulator's model shared a session object with its source.
    9025,
    // A simulated reader kept using the file that a snapshot had replaced.
    9368, 10256,
    // A repaired node served reads before it had applied later entries.
    2055842874,
    // A follower with a hung disk kept an old leader in office.
    2099028733,
    // The simulator expected a node that had been removed to learn again that it is an older copy.
    704697,
    // The simulator erased the last acknowledged write, because it had spared a later one that
    // never completed.
    848484439,
    // The simulator started a second process in a directory whose log had just been set aside.
    848485856,
    // After a repair, the new writer was sent entries that its snapshot already contained.
    216362397,
    // The simulator took exponential time in the number of pending membership changes.
    2857960,
    // A simulated client left a transaction open on a paused node.
    2858912, 2860092,
    // The simulator stopped its administrator before the victim's database had been created.
    60500172,
    // The model let a transaction commit after the cluster's engine version had changed.
    72000148,
    // After a voter was demoted, an old content check counted the digest of a repaired node.
    108698763, 1121054991,
  ],
  databases: [
    // A commit without entries advanced a file's index, which a power cut then took back.
    1000861,
    // A request that was sent while the transactions of a replaced writer failed went to that
    // writer.
    6919245,
    // A change of the clock's rate reordered the calls of a simulated writer.
    9102187,
    // An outvoted leader reported its database as broken, because the majority's reports were out
    // of date.
    9102853,
    // Unlike a real node, a simulated one sent a snapshot before it had recovered from a power cut.
    9403689,
    // A step that its interrupt had missed moved to a side writer without its transaction.
    13,
  ],
  main: [
    // A main that crashed the writer when it was opened kept its node from starting.
    7001,
  ],
  determinism: [
    // FTS5 state survived a rollback.
    60027,
    // The generator made triggers that doubled a table for each deleted row.
    153583388,
  ],
  differential: [
    // A failed insert left the largest rowid, or a random one, in last_insert_rowid().
    424245, 424339, 424548, 424623,
    // A view called last_insert_rowid() for rows that Balsa buffered.
    424249,
    // The reference skipped its COMMIT, and so never checked a deferred foreign key.
    424343, 424614,
    // An insert with FAIL hit an error in a row that SQLite never reached.
    938126,
    // A batch that was rolled back did not report the statement that Balsa had refused.
    938238,
    // A common table expression called last_insert_rowid() for rows that Balsa buffered.
    799262, 799274,
    // SQLite corrupted a full-text index with secure-delete and detail=none.
    17373,
    // An insert with ROLLBACK hit an error in a row that SQLite never reached.
    17018,
    // An exhausted AUTOINCREMENT was reported as a full disk.
    16541, 17690, 147372992,
    // An EXPLAIN reset changes() after an insert that failed with FAIL.
    7193,
    // A trigger stored the id of an FTS5 page, which a deletion had left in last_insert_rowid().
    138622038,
    // SQLite did not check a foreign key with SET NULL in an upsert.
    138622148,
  ],
} satisfies Record<string, number[]>;

/** Returns the seeds 1 to `count`, plus those that have failed in the past. */
export function fixedSeeds(test: keyof typeof FAILED_SEEDS, count: number): number[] {
  const first = Array.from({ length: count }, (_, at) => at + 1);
  return [...new Set([...first, ...FAILED_SEEDS[test]])];
}
