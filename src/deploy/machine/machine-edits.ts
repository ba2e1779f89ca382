/** Finds what a machine has and its new file lacks, so that `install` loses none of it. */

import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { OperatorError } from "../../model/operator.ts";
import { shellWord } from "../../std/shell-command.ts";
import type { Lines } from "../../std/terminal-text.ts";
import { hostsOf } from "../../tls/identity.ts";
import {
  allDigests,
  digestsOf,
  FOLDER_VARIABLES,
  keyIdsIn,
  MACHINE_VARIABLES,
  sharedVariables,
} from "../folder/configuration.ts";
import {
  type ClusterRecord,
  SAVED_FILES,
  type SavedCluster,
  savedTls,
} from "../folder/saved-cluster.ts";
import type { Installation } from "./installation.ts";

/**
 * Requires that the file has each of the machine's archive keys. Only a key that the folder keeps
 * for a former archive may go. `--discard` does not override this.
 */
export function requireKeys(
  { dir, record }: SavedCluster,
  { variables }: Pick<Installation, "variables">,
): void {
  const path = variables["BALSA_ARCHIVE_KEY"];
  const kept = keyIdsIn(join(dir, SAVED_FILES.archiveKey));
  const isMove = variables["BALSA_ARCHIVE"] !== record.archive;
  if (isMove) kept.push(...record.formerKeyIds);
  const lost = keyIdsIn(path).filter((id) => !kept.includes(id));
  if (lost.length === 0) return;
  // A key that has leaked must not encrypt the new archive.
  const where = isMove
    ? `at the end of the folder's ${SAVED_FILES.formerKeys}`
    : `at the top of the folder's ${SAVED_FILES.archiveKey}`;
  throw new OperatorError("REFUSED", [
    `nothing was changed: this file lacks the archive key ${lost.join(", ")}, without which backups cannot be restored.\n`,
    `If the folder is an old copy, use the current one. Otherwise, put the lines of this machine's ${path} ` +
      `${where}, and run balsa renew`,
  ]);
}

/** Requires that the file's folder has seen a revision that has been installed. */
export function requireRevision({ revisions }: ClusterRecord, installed: string | undefined): void {
  if (installed === undefined || revisions.includes(installed)) return;
  throw new OperatorError("REFUSED", [
    `nothing was changed: this file is outdated, or from an old copy of the folder. It lacks revision ${installed}, ` +
      "which has been installed, so it would roll that change back.\n",
    "Run balsa renew in the current folder. If that folder is lost, repeat its changes in this copy, " +
      `and run balsa renew --supersede ${shellWord(installed)}`,
  ]);
}

/** Lists the machine's settings and files that are not from the folder, each with its remedy. */
export function findEdits(staged: SavedCluster, place: Installation): string[] {
  const written = place.installed === null ? {} : sharedVariables(place.installed);
  const coming = allDigests(sharedVariables(staged));
  const edits = Object.entries(place.variables).flatMap(([name, value]) => {
    if (MACHINE_VARIABLES.includes(name)) return [];
    // Keys are compared one by one.
    if (name === "BALSA_ARCHIVE_KEY") return [];
    // A line that was changed back to one of the folder's former values is an edit too.
    const known = value === written[name] ? staged.record.digests : coming;
    if (digestsOf(name, value).every((one) => known.includes(one))) return [];
    const shown = settingText(name, value);
    const setting = shown === name ? `${name}=…` : shown;
    return `${shown}: ${FOLDER_VARIABLES[name] ?? `use balsa renew --set ${setting}`}`;
  });
  return [...edits, ...certificateEdits(staged, place)];
}

/** Shows a variable's value only if it cannot be a secret. */
export function settingText(name: string, value: string): string {
  const isPublic = /^BALSA_(?!TOKEN|URL)|_FILE$|_BUNDLE$|_CERTS$/.test(name);
  return isPublic ? `${name}=${shellWord(value)}` : name;
}

function certificateEdits(staged: SavedCluster, place: Installation): string[] {
  const path = place.variables["BALSA_TLS_CERT"];
  if (path === undefined || place.installed?.record.certificate !== staged.record.certificate)
    return [];
  if (dirname(path) !== join(place.configDir, SAVED_FILES.certificates))
    return [`BALSA_TLS_CERT=${path}: the folder issues the nodes' certificates itself`];
  const kept = hostsIn(savedTls(staged).cert);
  const lost = hostsIn(path).filter((host) => !kept.includes(host));
  const nodes = `${place.variables["BALSA_ID"]}=${lost.join("+")}`;
  const remedy = `use balsa cert --replace --nodes ${nodes} inside the folder`;
  return lost.length === 0 ? [] : [`its certificate is also for ${lost.join(", ")}: ${remedy}`];
}

function hostsIn(path: string): string[] {
  try {
    return hostsOf(new X509Certificate(readFileSync(path)));
  } catch {
    return [];
  }
}

export function editsRefusal(edits: readonly string[]): Lines {
  return [
    "nothing was changed: this machine has what the folder lacks.\n",
    edits.map((edit) => `  ${edit}\n`),
    "To keep it, add it to the folder as shown, and install the file that balsa renew then writes. " +
      "To drop what is still listed, repeat this command with --discard",
  ];
}
