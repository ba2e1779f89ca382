/** The error message for data in a format that this build does not recognize. */

/** @param what the unknown part, such as `format version 3` */
export function upgradeAdvice(what: string): string {
  return `it was written by a newer version of Balsa (${what}); upgrade Balsa to read it`;
}
