/** Follows docs/guides/docker.md as printed. */

import assert from "node:assert/strict";
import { join } from "node:path";
import manifest from "../../package.json" with { type: "json" };
import { until } from "../cli/command.ts";
import { blocksRunBy } from "../support/documents/guide-blocks.ts";
import type { Step } from "../support/runner/steps.ts";
import type { Sandbox } from "./sandbox.ts";

const ROOT = new URL("../..", import.meta.url).pathname;
const [BUILD, RUN, PRINTED, REMOVE, UP, KILL, DOWN] = blocksRunBy(
  "docs/guides/docker.md",
  import.meta.url,
).map(({ text }) => text);

export const IMAGE = `registry.example.com/balsa:${manifest.version}`;
/** The same build, whose nodes claim to execute SQL differently, as a new release would. */
export const NEXT_IMAGE = "registry.example.com/balsa:next";
const NEXT = `FROM balsa
ENTRYPOINT ["sh", "-c", "[ $1 != serve ] || set -- $* --engine-version next; exec balsa $*", "sh"]`;

/** Builds the images, and saves those that Kubernetes needs. */
export async function buildImages(docker: Sandbox, saved: string): Promise<void> {
  // This Docker has no network of its own for the downloads.
  await docker.run(ROOT, `${BUILD}`.replace("build", "build --network host"));
  await docker.run(ROOT, `docker build --tag ${NEXT_IMAGE} -`, NEXT);
  await docker.run(
    ROOT,
    `docker tag balsa ${IMAGE}; docker image prune --force --filter until=24h`,
  );
  await docker.run(ROOT, `docker save ${IMAGE} ${NEXT_IMAGE} pause:1 > ${saved}`);
}

export async function followDockerGuide(
  docker: Sandbox,
  project: string,
  step: Step,
): Promise<void> {
  const type = (cwd: string, printed = "") => {
    console.log(printed.trim().replace(/^/gm, "  $ "));
    return docker.run(cwd, printed);
  };
  // An interrupted run leaves its containers in Docker's cache.
  await docker.run(
    ROOT,
    "docker ps --all --quiet | xargs -r docker rm --force; docker volume prune --force; docker network prune --force",
  );

  await step("the image refuses to start an open cluster by default", async () => {
    for (const flags of ["", "--env BALSA_INSECURE=1"])
      await assert.rejects(
        type(ROOT, `docker run --rm ${flags} balsa`),
        /-p 127.0.0.1:4000-4003:4000-4003 IMAGE cluster --insecure/,
      );
  });

  await step(
    "an app on the host uses the printed URL, and the data outlives the container",
    async () => {
      const start = async () => {
        await type(ROOT, RUN);
        let log = "";
        const isReady = async () => {
          log = await docker.run(ROOT, "docker logs balsa 2>&1");
          return log.includes("the cluster is ready");
        };
        await until(isReady, () => log);
        assert(log.includes(`${PRINTED}`) && /warning: anyone who can reach/.test(log), log);
      };
      const [page, url] = `${PRINTED}`.match(/\S+:\/\/\S+/g) ?? [];
      const sql = (text: string) => docker.run(project, `npx balsa sql --url ${url} "${text}"`);
      await start();
      await sql("CREATE TABLE city AS SELECT 'Lisboa' AS name");
      assert.match(await docker.run(ROOT, `curl --fail ${page}`), /<title>/);
      await assert.rejects(
        docker.run(ROOT, "curl http://192.168.77.1:4001/livez"),
        /Failed to connect/,
      );
      await docker.run(ROOT, "docker stop balsa; test $(docker wait balsa) = 0; docker rm balsa");
      await start();
      assert.match(await sql("SELECT name FROM city"), /Lisboa/);
      await type(ROOT, REMOVE);
    },
  );

  await step(
    "the app of the Compose file counts every visit while each node is killed",
    async () => {
      const folder = join(ROOT, "cluster/deploy");
      assert.match(await type(ROOT, UP), /^visit 1$/m);
      for (const id of [1, 2, 3]) {
        const printed = await type(folder, KILL?.replaceAll("node1", `node${id}`));
        assert.match(printed, new RegExp(`^visit ${id + 1}$`, "m"));
        await docker.run(folder, "docker compose up --detach --wait");
      }
      assert.match(
        await docker.run(project, "npx balsa sql 'SELECT 100 + count(*) FROM visits'"),
        /104/,
      );
      await type(folder, DOWN);
      assert.equal(
        await docker.run(
          ROOT,
          "docker ps --all --quiet; docker volume ls --quiet --filter name=balsa",
        ),
        "",
      );
    },
  );
}
