/**
 * `make compat`: runs applications from npm and the clients of other languages on three nodes; see docs/COMPATIBILITY.md.
 *
 * SUITES=DIR adds the test suites of other projects, and ONLY=name picks what has this text in its name.
 */

import { runApplications } from "./applications/applications.ts";
import { runGuides } from "./guides.ts";
import { runSuites } from "./run-suites.ts";
import { addTallies, formatTally } from "./tally.ts";

const [suites = "", only = ""] = process.argv.slice(2);
const tallies = [await runApplications(only), await runGuides(only)];
if (suites !== "") tallies.push(await runSuites(suites, only));

const total = addTallies(tallies);
const isEmpty = total.passed + total.failed + total.skipped === 0;
console.log(isEmpty ? `nothing has "${only}" in its name` : `\n${formatTally(total)}`);
process.exit(isEmpty || total.failed > 0 ? 1 : 0);
