/** The program of `make rehearsal`; see "Rehearse it" in CONTRIBUTING.md. */

import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import manifest from "../../package.json" with { type: "json" };
import { fetchPrograms } from "../containers/programs.ts";
import { Sandbox } from "../containers/sandbox.ts";
import { runSteps, type Step } from "../support/runner/steps.ts";
import { useChartAndImage, usePackages, useSite } from "./projects.ts";
import { IMAGE_HOST, IMAGE_LOGIN, startImageRegistry, startNpmRegistry } from "./registries.ts";
import { environment, run, stopCommands } from "./shell.ts";

const { keep = false } = parseArgs({ options: { keep: { type: "boolean" } } }).values;
if (process.getuid?.() !== 0) throw new Error("the rehearsal needs root: sudo make rehearsal");

const ROOT = new URL("../..", import.meta.url).pathname;
const { version } = manifest;
const RELEASE = {
  TAG: `v${version}`,
  REPOSITORY_URL: "https://example.com/Owner/balsa",
  REGISTRY: `${IMAGE_HOST}/Owner`,
  SITE_BASE: "/balsa/",
};

const programs = fetchPrograms();
const dir = mkdtempSync(join(tmpdir(), "balsa-rehearsal-"));
const [builder, publisher] = [join(dir, "builder"), join(dir, "publisher")];
const node24 = await environment(24, dir);
const PATH = `${node24["PATH"]}:${programs["PATH"]}`;
let sandbox: Sandbox | null = null;

/** Replaces the running Docker. Only that of the mode `build` can reach other machines. */
async function startDocker(mode: "build" | "docker"): Promise<Sandbox> {
  await sandbox?.stop();
  sandbox = await Sandbox.start(mode, dir, programs);
  Object.assign(sandbox.env, RELEASE, { PATH });
  return sandbox;
}

function release(checkout: string, name: string, more: NodeJS.ProcessEnv = {}): Promise<string> {
  return run(checkout, `.github/release.sh ${name}`, { ...node24, PATH, ...RELEASE, ...more });
}

async function build(step: Step): Promise<void> {
  await step("the check refuses a commit that has not been prepared for its tag", async () => {
    await run(
      ROOT,
      `git clone --quiet . ${builder}; git clone --quiet . ${publisher}`,
      process.env,
    );
    await assert.rejects(release(builder, "check", { TAG: "v99.0.0" }), /package.json does not/);
    const path = join(builder, "docs/CHANGELOG.md");
    const head = (date: string) => {
      const heading = new RegExp(`^## ${version} .*`, "m");
      writeFileSync(path, readFileSync(path, "utf8").replace(heading, `## ${version} (${date})`));
    };
    // The check looks only for this directory.
    await run(builder, `mkdir -p test/releases/data/${version}`, node24);
    head("unreleased");
    await assert.rejects(release(builder, "check"), /CHANGELOG.md has no section/);
    head(new Date().toISOString().slice(0, 10));
    await release(builder, "check");
  });
  await step("the image builds", async () => {
    const docker = await startDocker("build");
    await docker.run(builder, ".github/release.sh build-image --network host");
  });
  await step("the extension builds and passes its tests", async () => {
    await release(builder, "build-extension");
    // This stands in for the file from another platform's runner.
    writeFileSync(join(builder, "build/release/hooks/other-platform.so"), "");
  });
  await step("the packages and the chart build", () => release(builder, "build-packages"));
  await step("the site builds", () => release(builder, "build-site"));
  // As on GitHub, the publisher gets only the results, and has no node_modules.
  await run(dir, "mkdir publisher/build; mv builder/build/release publisher/build/", node24);
}

async function scenario(step: Step): Promise<void> {
  await build(step);

  const docker = await startDocker("docker");
  docker.env["SSL_CERT_FILE"] = await startImageRegistry(dir, docker);
  await step("the image and the chart are published, and publishing can be repeated", async () => {
    const publish = ({ REGISTRY_USER, REGISTRY_TOKEN } = IMAGE_LOGIN) =>
      docker.run(
        publisher,
        `export REGISTRY_USER=${REGISTRY_USER} REGISTRY_TOKEN=${REGISTRY_TOKEN}
        .github/release.sh publish-image; .github/release.sh publish-chart`,
      );
    await assert.rejects(publish({ ...IMAGE_LOGIN, REGISTRY_TOKEN: "wrong" }), /401/);
    await publish();
    await publish();
  });

  const npm = await startNpmRegistry(dir, node24);
  await step("the packages are published, and only the same content can be repeated", async () => {
    const publish = (NPM_TOKEN = npm.token) =>
      release(publisher, "publish-packages", { npm_config_registry: npm.url, NPM_TOKEN });
    await assert.rejects(publish("wrong"), /E401/);
    assert.match(await publish(), /\+ balsa-client@.*\+ balsa@/s);
    assert.doesNotMatch(await publish(), /\+ balsa/);
    await run(publisher, `echo >> build/release/balsa-${version}.tgz`, node24);
    await assert.rejects(publish(), /has already been published with other content/);
  });

  const site = await useSite(join(publisher, "build/release/site"), RELEASE.SITE_BASE, step);
  const project = await usePackages(dir, npm.url, step);
  await useChartAndImage(docker, project, RELEASE.REGISTRY.toLowerCase(), step);
  if (!keep) return;
  console.log(`
npm     --registry ${npm.url}
site    ${site}
image   ${RELEASE.REGISTRY.toLowerCase()}/balsa:${version}
chart   oci://${RELEASE.REGISTRY.toLowerCase()}/charts/balsa`);
  await waitForUser();
}

async function waitForUser(): Promise<void> {
  if (!keep) return;
  if (sandbox !== null) console.log(`docker  ${sandbox.writeShell(join(dir, "with-docker"), dir)}`);
  console.log(`To remove ${dir} and stop, press Ctrl-C or run: kill ${process.pid}`);
  await interrupted;
}

const interrupted = new Promise<false>((resolve) => {
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => resolve(false));
});
const hasPassed = await Promise.race([runSteps(scenario, waitForUser), interrupted]);
await stopCommands();
await (sandbox as Sandbox | null)?.stop();
rmSync(dir, { recursive: true, force: true });
// An interrupted step may still be waiting.
process.exit(hasPassed ? 0 : 1);
