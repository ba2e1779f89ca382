/** The error messages for data in a format that this build cannot read. */

/** @param what the unknown part, such as `format version 3` */
export function upgradeAdvice(what: string): string {
  return `it was written by a newer version of Balsa (${what}); upgrade Balsa to read it`;
}

/** @param command the earlier build's command that turns the data into a SQLite file */
export function versionAdvice(found: number, own: number, command = "balsa export FILE"): string {
  const what = `format version ${found}`;
  if (found > own) return upgradeAdvice(what);
  return (
    `it was written by an earlier build of Balsa (${what}), and has not been changed. To move its data, run ` +
    `"${command}" with that build, and start a new cluster from "balsa import FILE --node ID=NEW_DIR" with this build. ` +
    `Copy each named database with --database NAME, and then "balsa database import NAME FILE"`
  );
}
