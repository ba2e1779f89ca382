/** Detects misspelled `BALSA_…` environment variables, which would otherwise have no effect. */

import { OPTION_LIST } from "./node-options.ts";
import { isNear } from "./option-names.ts";

/** The variables of the clients, the preload and the commands other than `serve`. */
const OTHERS = `CONSISTENCY CONSOLE_PORT DEADLINE_MS ENDPOINTS FILES FOUNDED_FILE LISTEN_HOST
  LOCAL_FILES MAX_STALENESS_MS MIGRATIONS NODES PORT TOKEN URL`;

/** All variables without their prefix, because any two programs can share an environment. */
export const VARIABLES = [
  ...OTHERS.split(/\s+/),
  ...OPTION_LIST.flatMap(({ variable }) => variable?.replace("BALSA_", "") ?? []),
].sort();

/**
 * Whether Kubernetes has set the variable for a service named `balsa` or `balsa-…`. It can even
 * have the name of an option, as in `BALSA_PORT=tcp://10.0.0.1:4001`.
 */
export function isServiceVariable(name: string, value = ""): boolean {
  if (!name.startsWith("BALSA_")) return false;
  if (name.endsWith("_PORT") && /^(tcp|udp|sctp):\/\//.test(value)) return true;
  return /_SERVICE_(HOST|PORT(_\w+)?)$|_PORT_\d+_(TCP|UDP|SCTP)(_|$)/.test(name);
}

/**
 * Returns a warning for each unknown variable that resembles a known one, or a flag.
 *
 * @param flags the running command's flags, such as `--database`
 */
export function variableWarnings(env: NodeJS.ProcessEnv, flags: readonly string[] = []): string[] {
  return Object.keys(env).flatMap((name) => {
    const given = /^balsa[_-]*(.+)/i.exec(name)?.[1]?.toUpperCase().replaceAll("-", "_");
    if (given === undefined || isServiceVariable(name, env[name])) return [];
    if (VARIABLES.some((known) => name === `BALSA_${known}`)) return [];
    const flag = `--${given.toLowerCase().replaceAll("_", "-")}`;
    const meant = mostSimilar(given);
    const ignored = `the environment variable ${name} is unknown and has no effect`;
    if (flags.includes(flag) && meant !== given) return `${ignored}: use ${flag}`;
    return meant === null ? [] : `${ignored}: did you mean BALSA_${meant}?`;
  });
}

/** Returns the variable that differs by a typo, or else the one with the most words in common. */
function mostSimilar(given: string): string | null {
  const words = given.split("_");
  const scoreOf = (known: string) => {
    const [one, other] = [given.replaceAll("_", ""), known.replaceAll("_", "")];
    if (one === other) return Number.POSITIVE_INFINITY;
    const own = known.split("_");
    const shared = own.filter((word) => words.some((each) => isTypoOf(each, word))).length;
    return (isTypoOf(one, other) ? 10 : 0) + shared + shared / own.length;
  };
  const best = VARIABLES.reduce((one, other) => (scoreOf(other) > scoreOf(one) ? other : one));
  return scoreOf(best) > 0 ? best : null;
}

/** Any two short words differ in few letters, so those must have nearly the same ones. */
function isTypoOf(given: string, known: string): boolean {
  if (Math.abs(given.length - known.length) > 2 || !isNear(given, known)) return false;
  const missing = [...known].filter((letter) => !given.includes(letter)).length;
  return known.length > 5 || (missing <= (known.length > 2 ? 1 : 0) && given[0] === known[0]);
}
