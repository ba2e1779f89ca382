/** Starts an npm registry and an image registry on loopback. Both need credentials to publish. */

import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { freePorts } from "../../src/testing/free-ports.ts";
import type { Sandbox } from "../containers/sandbox.ts";
import { cachedLayer } from "../support/programs/cached-layer.ts";
import { cachedPackages } from "../support/programs/npm-packages.ts";
import { Command } from "./shell.ts";

/** A second address of the sandbox's loopback, because Docker does not use TLS for 127.0.0.1. */
const IMAGE_ADDRESS = "192.0.2.1";
export const IMAGE_HOST = `${IMAGE_ADDRESS}:5000`;
export const IMAGE_LOGIN = { REGISTRY_USER: "owner", REGISTRY_TOKEN: "rehearsal" };

/** Starts Verdaccio, which gets all packages but Balsa's from the user's registry. */
export async function startNpmRegistry(dir: string, env: NodeJS.ProcessEnv) {
  const tools = await cachedPackages("verdaccio", ["verdaccio@6.10.4"]);
  const url = `http://127.0.0.1:${await freePorts(1)}/`;
  const upstream = `${execFileSync("npm", ["config", "get", "registry"])}`.trim();
  const config = {
    listen: url,
    storage: join(dir, "packages"),
    auth: { htpasswd: { file: join(dir, "npm-users") } },
    uplinks: { upstream: { url: upstream, timeout: "120s", maxage: "1h", max_fails: 100 } },
    packages: {
      "{balsa,balsa-client}": { access: "$all", publish: "$authenticated" },
      "**": { access: "$all", proxy: "upstream" },
    },
    log: { type: "stdout", level: "info" },
  };
  writeFileSync(join(dir, "verdaccio.yaml"), JSON.stringify(config));
  const script = `exec ${tools}/node_modules/.bin/verdaccio --config verdaccio.yaml`;
  await new Command(dir, script, env).prints("http address");
  const response = await fetch(`${url}-/user/org.couchdb.user:owner`, {
    method: "PUT",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ name: "owner", password: "rehearsal" }),
  });
  const { token } = (await response.json()) as { token: string };
  return { url, token };
}

/** Starts Debian's registry in the sandbox, and returns the path of its TLS certificate. */
export async function startImageRegistry(dir: string, docker: Sandbox): Promise<string> {
  const download = "apt-get download docker-registry; dpkg --extract *.deb .; rm *.deb";
  const program = join(cachedLayer("registry", download, "", {}), "usr/bin/docker-registry");
  const config = {
    version: 0.1,
    storage: { filesystem: { rootdirectory: "images" } },
    auth: { htpasswd: { realm: "rehearsal", path: "image-users" } },
    http: { addr: IMAGE_HOST, tls: { certificate: "registry.crt", key: "registry.key" } },
  };
  writeFileSync(join(dir, "registry.yaml"), JSON.stringify(config));
  await docker.run(
    dir,
    `ip address add ${IMAGE_ADDRESS} dev lo
    openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=registry -addext subjectAltName=IP:${IMAGE_ADDRESS} \
      -keyout registry.key -out registry.crt
    install -D registry.crt /etc/docker/certs.d/${IMAGE_HOST}/ca.crt
    perl -e 'print "${IMAGE_LOGIN.REGISTRY_USER}:", crypt("${IMAGE_LOGIN.REGISTRY_TOKEN}", q($2b$04$) . "." x 22)' > image-users`,
  );
  const script = `exec ${program} serve registry.yaml`;
  await new Command(dir, script, docker.env, docker.enterNetwork).prints("listening on");
  return join(dir, "registry.crt");
}
