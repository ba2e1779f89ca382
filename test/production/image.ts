/** Builds the machines' disk image: Debian with systemd, SSH, Node 24 and a full npm cache. */

import manifest from "../../package.json" with { type: "json" };
import { cachedLayer } from "../support/programs/cached-layer.ts";
import { NODE_24 } from "../support/programs/npm-packages.ts";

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
