/**
 * `make compat`: runs npm applications and clients in other languages against a three-node cluster;
 * see docs/COMPATIBILITY.md.
 *
 * SUITES=DIR adds other projects' test suites, and ONLY=text selects the tests whose name contains
 * the text.
 */

import { runApplications } from "./applications/applications.ts";
import { runGuides } from "./guides.ts";
import { runSuites } from "./run-suites.ts";
import { addTallies, formatTally } from "./tally.ts";
import { runWholeApplications } from "./whole-applications/whole-applications.ts";

const [suites = "", only = ""] = process.argv.slice(2);
const tallies = [
  await runApplications(only),
  await runWholeApplications(only),
  await runGuides(only),
];
if (suites !== "") tallies.push(await runSuites(suites, only));

const total = addTallies(tallies);
const isEmpty = total.passed + total.failed + total.skipped === 0;
console.log(isEmpty ? `no test name contains "${only}"` : `\n${formatTally(total)}`);
process.exit(isEmpty || total.failed > 0 ? 1 : 0);
