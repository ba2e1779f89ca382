/** Builds the machines' disk image: Debian with systemd, SSH, Node 24 and a full npm cache. */

import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { existsSync, mkdirSync, mkdtempSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import manifest from "../../package.json" with { type: "json" };
import { NODE_24 } from "../support/npm-packages.ts";

const CACHE = new URL("../../build/production", import.meta.url).pathname;

const DEBIAN = `debootstrap --variant=minbase \
  --include=systemd,systemd-sysv,dbus,openssh-server,procps,iproute2,sudo,curl bookworm "$PWD"`;

/** The machines have no Internet access, so npm installs Balsa's dependencies from its cache. */
const SOFTWARE = `
mkdir -p usr/local/bin usr/local/etc usr/local/lib/node_modules etc/ssh/ssh_config.d
npm install --prefix scratch --ignore-scripts --no-audit --loglevel error ${NODE_24.packages.join(" ")}
mv scratch/${NODE_24.bin}/node usr/local/bin/
mv scratch/node_modules/npm usr/local/lib/node_modules/
for name in npm npx; do ln -s ../lib/node_modules/npm/bin/$name-cli.js usr/local/bin/$name; done
printf '%s\n' offline=true audit=false fund=false update-notifier=false \
  "registry=$(npm config get registry)" > usr/local/etc/npmrc
mkdir -m 700 root root/.ssh
usr/local/bin/node usr/local/bin/npm install --global --prefix scratch --cache root/.npm \
  --ignore-scripts --no-audit --loglevel error "$TARBALL"
rm -r scratch root/.npm/_logs
ssh-keygen -q -t ed25519 -N "" -C root -f root/.ssh/id_ed25519
cp root/.ssh/id_ed25519.pub root/.ssh/authorized_keys
printf '%s\n' "StrictHostKeyChecking no" "LogLevel ERROR" > etc/ssh/ssh_config.d/test.conf
touch etc/resolv.conf etc/machine-id`;

/** Returns the layers of the image, topmost first. */
export function buildImage(tarball: string): string[] {
  const debian = cachedLayer("debian", DEBIAN, "", {});
  const dependencies = JSON.stringify(manifest.dependencies);
  return [cachedLayer("software", SOFTWARE, dependencies, { TARBALL: tarball }), debian];
}

/** Runs a script in an empty directory, unless it has already run with the same `key`. */
function cachedLayer(name: string, script: string, key: string, env: object): string {
  const hash = createHash("sha256").update(script).update(key).digest("hex");
  const dir = join(CACHE, `${name}-${hash.slice(0, 8)}`);
  if (existsSync(dir)) return dir;
  console.log(`building ${dir}, which takes a few minutes`);
  mkdirSync(CACHE, { recursive: true });
  const cwd = mkdtempSync(`${dir}.part-`);
  try {
    // With a mount namespace of its own, an interrupted debootstrap leaves nothing mounted.
    execFileSync("unshare", ["--mount", "bash", "-ec", `umask 022; chmod 755 .; ${script}`], {
      cwd,
      env: { ...process.env, ...env },
      stdio: ["ignore", "ignore", "inherit"],
    });
    if (!existsSync(dir)) renameSync(cwd, dir);
  } finally {
    rmSync(cwd, { recursive: true, force: true });
  }
  return dir;
}
