/** The user that runs a machine's node, and with it the code in the machine's file. */

import { existsSync, realpathSync, statSync } from "node:fs";
import { chown } from "node:fs/promises";
import { OperatorError } from "../../model/operator.ts";
import { namesIn } from "../../recovery/seed-directories.ts";
import { SAVED_FILES } from "../folder/saved-cluster.ts";
import { checkPackage } from "./as-node.ts";
import type { InstallRun } from "./install-run.ts";
import { type Account, archiveDirectory, findAccount, USER } from "./installation.ts";

const NOBODY = { uid: 65_534, gid: 65_534 };

/** Without a service, the current user runs the file's code, which root must allow. */
export function checkUser(run: InstallRun): void {
  const { extensions, optionalFiles, settings } = run.file.record;
  const hasCode =
    extensions.length > 0 ||
    optionalFiles.includes(SAVED_FILES.procedures) ||
    // Other variables, such as NODE_OPTIONS and LD_PRELOAD, can load code.
    Object.keys(settings).some((name) => !/^BALSA_|^(https?|no)_proxy$/i.test(name));
  const { dryRun, allowRoot } = run.options;
  if (!hasCode || process.getuid?.() !== 0 || dryRun || allowRoot) return;
  const message =
    "the file has extensions, procedures or variables whose code would run as root. Run this command " +
    "as the user that will run the node, or add --allow-root";
  throw new OperatorError("INVALID_ARGUMENT", message);
}

/** Creates the service's user if it is missing, and gives it an empty archive directory. */
export async function prepareAccount(run: InstallRun): Promise<Account> {
  const archive = archiveDirectory(run.file.record.archive);
  const owner = archive !== null && existsSync(archive) ? statSync(archive).uid : 0;
  if (findAccount(USER) === null) {
    // A shared directory knows its owner only by uid, which the first machine has chosen.
    const uid = findAccount(`${owner}`) === null ? ["--uid", `${owner}`] : [];
    const flags = ["--system", "--user-group", "--shell", "/bin/false", ...uid];
    await run.command("useradd", ...flags, USER);
  }
  // A dry run has not created the user.
  const account = findAccount(USER) ?? { ...NOBODY, uid: owner || NOBODY.uid };
  checkPackage(account);
  if (archive === null || !existsSync(archive) || owner !== 0) return account;
  // The owner of an empty system directory, such as /etc/cron.d, could become root.
  if (!/^\/(mnt|media|srv)\//.test(realpathSync(archive)) || namesIn(archive).length > 0)
    return account;
  // If a file server refuses this, the check of the archive says what to do.
  const change = () => chown(archive, account.uid, account.gid).catch(() => {});
  await run.change(`give ${archive} to the user ${USER}`, change);
  return account;
}
