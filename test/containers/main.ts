/** The program of `make containers`; see "Containers" in test/README.md. */

import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { blocksOf } from "../support/documents/guide-blocks.ts";
import { offerBucket, writeProjectFiles } from "../support/documents/guide-project.ts";
import { linkModules, packBalsa, unpackBalsa } from "../support/programs/npm-packages.ts";
import { S3Server } from "../support/programs/s3-server.ts";
import { runSteps, type Step } from "../support/runner/steps.ts";
import { buildImages, followDockerGuide, IMAGE, NEXT_IMAGE } from "./docker.ts";
import { followKubernetesGuide } from "./kubernetes.ts";
import { Laptop, ON_LAPTOP, S3_ENDPOINT } from "./laptop.ts";
import { fetchPrograms } from "./programs.ts";
import { Sandbox } from "./sandbox.ts";

const options = {
  manual: { type: "boolean" },
  keep: { type: "boolean" },
  only: { type: "string" },
} as const;
const { manual = false, keep = false, only } = parseArgs({ options }).values;
if (process.getuid?.() !== 0) throw new Error("containers need root: sudo make containers");
if (![undefined, "docker", "kubernetes"].includes(only))
  throw new Error("ONLY is docker or kubernetes");

const STOP = `To remove everything, press Ctrl-C or run: kill ${process.pid}`;
const programs = fetchPrograms();
const dir = mkdtempSync(join(tmpdir(), "balsa-containers-"));
const project = join(dir, "project");
const running = new Set<{ stop(): Promise<void> }>();

async function start(mode: "build" | "docker" | "kubernetes"): Promise<Sandbox> {
  const sandbox = await Sandbox.start(mode, dir, programs);
  running.add(sandbox);
  return sandbox;
}

/** Installs the packed package, with this checkout's dependencies. */
async function prepareProject(): Promise<void> {
  const installed = unpackBalsa(await packBalsa(), project);
  linkModules(join(installed, "node_modules"));
  mkdirSync(join(project, "node_modules/.bin"));
  symlinkSync("../balsa/dist/cli/main.js", join(project, "node_modules/.bin/balsa"));
  writeProjectFiles(project, `${blocksOf("docs/guides/three-machines.md")[0]?.text}`);
  const compose = execFileSync("sh", ["-c", "command -v docker-compose"], { env: programs });
  mkdirSync(join(dir, ".docker/cli-plugins"), { recursive: true });
  symlinkSync(`${compose}`.trim(), join(dir, ".docker/cli-plugins/docker-compose"));
}

async function startKubernetes(): Promise<Sandbox> {
  const sandbox = await start("kubernetes");
  const s3 = await S3Server.start(join(dir, "s3"));
  running.add(s3);
  await offerBucket(s3, sandbox.enterNetwork);
  return sandbox;
}

function writeShell(name: string, sandbox: Sandbox, via: readonly string[] = []): string {
  return sandbox.writeShell(join(dir, name), project, via);
}

async function leaveRunning(): Promise<never> {
  if (only !== "kubernetes")
    console.log(
      `\n${writeShell("with-docker", await start("docker"))} 'COMMAND' runs beside Docker, which has the image balsa.`,
    );
  if (only !== "docker") {
    const sandbox = await startKubernetes();
    console.log(`
${writeShell("laptop", sandbox, ON_LAPTOP)} 'COMMAND' runs on a laptop that reaches only the Kubernetes API.
${writeShell("machine", sandbox)} 'COMMAND' runs on the machine of the pods.
Kubernetes has the images ${IMAGE} and ${NEXT_IMAGE}.
For the bucket "backups", add &endpoint=${S3_ENDPOINT} to the archive's URL.`);
  }
  console.log(`\nCommands run in ${project}, which has the package, app.db and s3.ini.
${STOP}`);
  return new Promise(() => {});
}

let laptop: Laptop | null = null;

async function scenario(step: Step): Promise<void> {
  await prepareProject();
  await step("the Dockerfile builds", async () => {
    const builder = await start("build");
    await buildImages(builder, join(dir, "images.tar"));
    await builder.stop();
  });
  if (manual) return leaveRunning();
  if (only !== "kubernetes") {
    const docker = await start("docker");
    await followDockerGuide(docker, project, step);
    await docker.stop();
  }
  if (only === "docker") return;
  laptop = new Laptop(await startKubernetes(), project);
  await followKubernetesGuide(laptop, step);
}

async function explainFailure(): Promise<void> {
  if (laptop === null) return;
  await laptop.explain();
  if (!keep) return;
  console.log(
    `${writeShell("laptop", laptop.sandbox, ON_LAPTOP)} is a shell on the laptop. ${STOP}`,
  );
  await new Promise(() => {});
}

const interrupted = new Promise<boolean>((resolve) => {
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => resolve(manual));
});
const hasPassed = await Promise.race([runSteps(scenario, explainFailure), interrupted]);
await Promise.all([...running].map((one) => one.stop()));
rmSync(dir, { recursive: true, force: true });
// An interrupted step may still be waiting.
process.exit(hasPassed ? 0 : 1);
