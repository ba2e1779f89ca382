/** Downloads Docker, Kubernetes and Helm without installing them, and builds Balsa's image. */

import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { cachedLayer } from "../support/programs/cached-layer.ts";
import { HELM } from "../support/programs/conda.ts";
import { NODE_24 } from "../support/programs/npm-packages.ts";

const ROOT = new URL("../..", import.meta.url).pathname;

const DEBIAN_PROGRAMS = `
apt-get download docker.io containerd runc containernetworking-plugins tini iptables conntrack \
  libip4tc2 libip6tc2 libxtables12 libnetfilter-conntrack3 libnfnetlink0 libnftnl11 libmnl0
for package in *.deb; do dpkg --extract "$package" .; rm "$package"; done
ln -sf tini-static usr/bin/docker-init
for name in ip{,6}tables{,-save,-restore}; do ln -sf xtables-nft-multi "usr/sbin/$name"; done`;

/** CoreDNS needs other libraries than the rest. */
const CONDA_PROGRAMS = `
micromamba create -y -q -p "$PWD/kubernetes" -c conda-forge kubernetes-{server,node,client}=1.34 \
  ${HELM} etcd docker-compose
micromamba create -y -q -p "$PWD/dns" -c conda-forge coredns`;

/** The files of node:24-bookworm-slim, and the authorities that this machine's downloads need. */
const NODE_IMAGE = `
debootstrap --variant=minbase bookworm "$PWD"
rm -r var/cache/apt/archives/*.deb
npm install --prefix scratch --ignore-scripts --loglevel error ${NODE_24.packages.join(" ")}
mkdir -p usr/local/lib/node_modules
mv scratch/${NODE_24.bin}/node usr/local/bin/
mv scratch/node_modules/npm usr/local/lib/node_modules/
rm -r scratch
for name in npm npx; do ln -s ../lib/node_modules/npm/bin/$name-cli.js usr/local/bin/$name; done
echo "registry=$(npm config get registry)" > usr/local/etc/npmrc
cp /etc/ssl/certs/ca-certificates.crt usr/local/etc/`;

/** Returns the environment in which `sandbox.sh` and the guides' commands find their programs. */
export function fetchPrograms(): NodeJS.ProcessEnv {
  const debian = cachedLayer("docker", DEBIAN_PROGRAMS, "", {});
  const conda = cachedLayer("kubernetes", CONDA_PROGRAMS, "", {});
  const libraries = execFileSync("sh", ["-c", `echo ${debian}/usr/lib/*-linux-gnu`]);
  const own = [`${debian}/usr/bin`, `${debian}/usr/sbin`, `${conda}/kubernetes/bin`];
  return {
    PATH: [...own, `${conda}/dns/bin`, process.env["PATH"], "/usr/sbin"].join(":"),
    LD_LIBRARY_PATH: `${libraries}`.trim(),
    XTABLES_LIBDIR: join(`${libraries}`.trim(), "xtables"),
    CNI_PLUGINS: join(debian, "usr/lib/cni"),
    NODE_IMAGE: cachedLayer("node-image", NODE_IMAGE, "", {}),
    // Docker keeps the steps of the Dockerfile that have not changed.
    DOCKER_ROOT: join(ROOT, "build/layers/docker-root"),
  };
}
