/**
 * The configuration that all machines of a cluster share, as the environment variables of a node.
 *
 * The folder keeps a digest of every value that it has ever had. A value on a machine that is not
 * among them exists only there, so `install` does not replace it.
 */

import { hash } from "node:crypto";
import { readFileSync } from "node:fs";
import { basename, join } from "node:path";
import { readKeys } from "../../archive/encryption/archive-keys.ts";
import { formatExtension } from "../../model/extension.ts";
import { OPTION_LIST } from "../../model/node-options.ts";
import { parseExtensions } from "../../server/option-text.ts";
import {
  OPTIONAL_FILES,
  SAVED_FILES,
  type SavedCluster,
  savedExtensions,
  savedTls,
} from "./saved-cluster.ts";
import type { Variables } from "./settings-files.ts";

/** The variables that differ between machines. */
export const MACHINE_VARIABLES = OPTION_LIST.flatMap(({ scope, variable }) =>
  scope === "machine" ? (variable ?? []) : [],
);

/** The variables that are not settings, with the way to change each in the folder. */
export const FOLDER_VARIABLES: Variables = {
  ...Object.fromEntries(
    OPTION_LIST.flatMap(({ variable, change }) => (change ? [[variable, change]] : [])),
  ),
  AWS_CA_BUNDLE: "use balsa renew --archive-ca FILE",
  NODE_EXTRA_CA_CERTS: "use balsa renew --archive-ca FILE",
  AWS_SHARED_CREDENTIALS_FILE: "use balsa renew --archive-credentials FILE",
  AWS_CONFIG_FILE: "use balsa renew --archive-credentials FILE",
  AWS_ACCESS_KEY_ID: "use balsa renew --archive-credentials FILE",
  AWS_SECRET_ACCESS_KEY: "use balsa renew --archive-credentials FILE",
};

const FILE_VARIABLES = ["BALSA_TLS_CA", "BALSA_ARCHIVE_KEY", ...Object.values(OPTIONAL_FILES)];
const DIGEST_DIGITS = 16;

/** Whether the text needs no escapes in a node's environment file. */
export function isPlainValue(text: string): boolean {
  return !/['\\\p{Cc}]/u.test(text);
}

export function isExtensionPath(path: string): boolean {
  return /^extensions\/([0-9a-f]{8}\/)?\w[\w.+-]*$/.test(path);
}

/** Returns why a setting is not allowed in a folder, or null if it is. */
export function settingFault(name: string, value: string): string | null {
  if (!/^[A-Za-z_]\w*$/.test(name)) return "a setting has the form NAME=VALUE";
  if (Object.hasOwn(FOLDER_VARIABLES, name))
    return `${name} is not a setting: ${FOLDER_VARIABLES[name]}`;
  if (MACHINE_VARIABLES.includes(name)) return `${name} differs between machines`;
  return isPlainValue(value) ? null : `${name} cannot contain ' or \\, or a control character`;
}

/** Returns the shared variables, with paths in the given folder. */
export function sharedVariables(saved: SavedCluster): Variables {
  const { dir, record } = saved;
  const extensions = savedExtensions(saved).map(formatExtension).join(":");
  const files = record.optionalFiles.map((name) => [OPTIONAL_FILES[name], join(dir, name)]);
  const archive = {
    BALSA_ARCHIVE: record.archive,
    BALSA_ARCHIVE_KEY: join(dir, SAVED_FILES.archiveKey),
  };
  return {
    BALSA_TLS_CA: savedTls(saved).ca,
    ...(record.archive === "" ? {} : archive),
    ...(extensions === "" ? {} : { BALSA_EXTENSIONS: extensions }),
    ...Object.fromEntries(files),
    ...record.settings,
  };
}

/**
 * Returns the digests of a variable's value: one for each extension, and otherwise one in all. A
 * file counts by its content, wherever it is, and a missing file has no digest.
 */
export function digestsOf(name: string, value: string): string[] {
  const ofFile = (path: string, label = "") => {
    try {
      return [digest(`${name} ${label} ${readFileSync(path, "base64")}`)];
    } catch {
      return [];
    }
  };
  if (value === "") return [];
  if (FILE_VARIABLES.includes(name)) return ofFile(value);
  if (name !== "BALSA_EXTENSIONS") return [digest(`${name}=${value}`)];
  return parseExtensions(value, []).flatMap(({ path, entry, deterministic = false }) =>
    ofFile(path, `${basename(path)} ${entry} ${deterministic}`),
  );
}

export function allDigests(variables: Variables): string[] {
  return Object.entries(variables).flatMap(([name, value]) => digestsOf(name, value));
}

export function digest(text: string): string {
  return hash("sha256", text).slice(0, DIGEST_DIGITS);
}

/** Returns the ids of the archive keys in a file, or none if it is missing or damaged. */
export function keyIdsIn(path: string | undefined): string[] {
  try {
    return readKeys(path ?? "").map(({ id }) => id);
  } catch {
    return [];
  }
}
