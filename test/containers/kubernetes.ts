/** Follows docs/guides/kubernetes.md as printed, and makes the usual mistakes in between. */

import assert from "node:assert/strict";
import { blocksOf, blocksRunBy, commandsOf } from "../support/documents/guide-blocks.ts";
import type { Step } from "../support/runner/steps.ts";
import { NEXT_IMAGE } from "./docker.ts";
import type { Laptop } from "./laptop.ts";

const GUIDE = blocksRunBy("docs/guides/kubernetes.md", import.meta.url);
const ROTATION = blocksOf("docs/operating/runbooks.md").filter(
  ({ heading, kind }) => heading === "A secret has leaked" && kind === "commands",
);
const ORDERS = "SELECT * FROM orders ORDER BY id";
const NODES = "--selector app.kubernetes.io/name=balsa";
const STATUS = `kubectl get pods --namespace shop ${NODES} --no-headers`;

function blocks(heading: string) {
  const found = GUIDE.filter((one) => one.heading === heading && one.kind === "commands");
  assert(found.length > 0, `the guide has no commands under "${heading}"`);
  return found;
}

const commands = (heading: string) => blocks(heading).flatMap(commandsOf);
const HELM = `${commands("Install")[1]}`;
const [PROGRESS, FROM_CI, FORGET] = commands("Roll out an image or a setting").slice(-3);
const RENEW = "npx balsa renew --context production";

export async function followKubernetesGuide(laptop: Laptop, step: Step): Promise<void> {
  const trial = new Trial(laptop);
  await step("a new cluster takes at most six commands, and has the file's data", () =>
    trial.install(),
  );
  await step("a node has only its own key, and the backup passes the drill", () => trial.inspect());
  await step("a setting reaches one node after the other", () => trial.changeSetting());
  await step("a setting with which a node cannot start reaches only one", () =>
    trial.breakSetting(),
  );
  await step("a rollout restarts no node while another is missing", () => trial.rollWithoutNode());
  await step("an old folder, a rollback to one and wrong keys change nothing", () =>
    trial.refuseMistakes(),
  );
  await step("the nodes use renewed certificates without a restart", () => trial.renew());
  await step("a killed pod returns", () => trial.killPod());
  await step("Helm restarts one node at a time, and kubectl is refused", () => trial.restart());
  await step("a node copies the data to a new volume", () => trial.deleteVolume());
  await step("the cluster grows, shrinks, and grows with new volumes", () => trial.scale());
  await step("a machine is replaced by one of the same name", () => trial.replaceMachine());
  await step("larger volumes and another change still restart one node at a time", () =>
    trial.enlargeVolumes(),
  );
  await step("an undo brings deleted rows back", () => trial.undo());
  await step("all secrets are replaced, and no request has failed so far", () => trial.rotate());
  await step("kubectl scale and a reinstall lose nothing", () => trial.reinstall());
  await step("a deleted namespace is rebuilt, and never starts empty", () => trial.rebuild());
  await step("a new engine is rolled out and back without the folder", () => trial.changeImage());
}

class Trial {
  readonly #laptop: Laptop;
  #url = "";
  #orders: unknown;

  constructor(laptop: Laptop) {
    this.#laptop = laptop;
  }

  /** Returns the uid of each node's pod, by its name. */
  async #pods(): Promise<Map<string, string>> {
    const list = await this.#laptop.kubectl(
      `get pods ${NODES} --no-headers --output custom-columns=:metadata.name,:metadata.uid`,
    );
    return new Map(
      list
        .trim()
        .split("\n")
        .map((line) => line.split(/ +/) as [string, string]),
    );
  }

  /** Returns the names of the pods that are new after a task. */
  async #restartedBy(task: () => Promise<unknown>): Promise<string[]> {
    const before = await this.#pods();
    await task();
    return [...(await this.#pods())].flatMap(([name, uid]) =>
      before.get(name) === uid ? [] : name,
    );
  }

  /**
   * Runs commands that restart all three nodes, and requires that two were ready at all times.
   *
   * @returns the rollout's log
   */
  async #roll(printed: string): Promise<string> {
    const laptop = this.#laptop;
    const watch = `${STATUS} --watch > events & watcher=$!`;
    await laptop.run(`(${watch}; echo $watcher > watcher) &> /dev/null`);
    assert.equal((await this.#restartedBy(() => laptop.type(printed))).length, 3);
    const down = new Set<string>();
    const events = (await laptop.run("kill $(< watcher); cat events")).trim().split("\n");
    assert(events.length > 9);
    for (const [name = "", ready, state] of events.map((line) => line.split(/ +/))) {
      if (ready === "1/1" && state === "Running") down.delete(name);
      else down.add(name);
      assert(down.size <= 1, events.join("\n"));
    }
    await this.#requireNoFailure();
    return laptop.run(`${PROGRESS}`);
  }

  async #requireNoFailure(): Promise<void> {
    const { acknowledged, failures } = await this.#laptop.checkWrites();
    assert.deepEqual(failures, []);
    const gaps = acknowledged.map((id, at) => id - (acknowledged[at - 1] ?? id));
    console.log(`  ${acknowledged.length} writes so far, at most ${Math.max(...gaps)} ms apart`);
  }

  async install(): Promise<void> {
    const laptop = this.#laptop;
    const file = GUIDE.find(({ name }) => name === "balsa.yaml");
    laptop.write(
      "balsa.yaml",
      `${file?.text}spread: false\nresources: { requests: { cpu: 100m } }\n`,
    );
    // Writing the file is a command too.
    assert(1 + commands("Install").length <= 6);
    await assert.rejects(
      laptop.run("curl --max-time 5 http://192.168.77.1:9000"),
      /Failed to connect|Couldn't connect/,
    );
    await laptop.type(`${blocks("Install")[0]?.text}`);
    this.#url = await laptop.kubectl(
      "get secret shop --output jsonpath={.data.DATABASE_URL} | base64 --decode",
    );
    await laptop.startApp(this.#url);
    this.#orders = await laptop.query(ORDERS);
    assert.equal((this.#orders as unknown[]).length, 1_000);
  }

  async inspect(): Promise<void> {
    const laptop = this.#laptop;
    const [status, drill] = blocks("Run it").map(({ text }) => text);
    await laptop.healthy();
    assert.match(await laptop.type(`${status}`), /continuous backup: up to/);
    assert.match(await laptop.type(`${drill}`), /all stored values match/);
    const keys = await laptop.kubectl(
      "exec db-2-2 -- sh -c \"cat \\$(grep -rl 'PRIVATE KEY' /etc/balsa /data /run /tmp 2> /dev/null)\"",
    );
    assert.equal(keys, await laptop.run("cat production/certs/node-2.key"));
    const authority = await laptop.run("base64 --wrap 0 production/certs/ca.key");
    const release = await laptop.run("helm get all balsa --namespace shop");
    assert(release.includes("balsa-node-2") && !release.includes(authority));
    const evict = (pod: string) =>
      laptop.run(
        `kubectl create --raw /api/v1/namespaces/shop/pods/${pod}/eviction --filename -`,
        JSON.stringify({ apiVersion: "policy/v1", kind: "Eviction", metadata: { name: pod } }),
      );
    await evict("db-1-1");
    await assert.rejects(evict("db-2-2"), /disruption budget/);
  }

  async changeSetting(): Promise<void> {
    const laptop = this.#laptop;
    await laptop.until(STATUS, /^(db\S+ +1\/1 +Running .*\n){3}$/);
    const leader = (await laptop.healthy()).leader?.id;
    await laptop.run("cp -a production old");
    laptop.write("procedures.mjs", "export const answer = () => 42;");
    await laptop.type(`${RENEW} --procedures procedures.mjs`);
    const printed = await this.#roll(`${blocks("Roll out an image or a setting")[0]?.text}`);
    assert(printed.match(/restarting \S+/g)?.at(-1) === `restarting db-${leader}`, printed);
    assert.equal(await laptop.kubectl("exec db-3-3 -- printenv BALSA_ARCHIVE_KEEP_DAYS"), "30\n");
  }

  async breakSetting(): Promise<void> {
    const laptop = this.#laptop;
    const change = () =>
      assert.rejects(
        laptop.type(`${RENEW} --set NODE_OPTIONS=--unknown\n${HELM}`),
        /does not start.*--unknown/s,
      );
    assert.equal((await this.#restartedBy(change)).length, 1);
    await assert.rejects(laptop.type("helm rollback balsa --namespace shop"), /a newer state/);
    await assert.rejects(laptop.type(HELM), /another operation/);
    await laptop.type(`${FORGET}`);
    await this.#requireKubectlRefused();
    await this.#requireOldTemplateKept();
    await this.#roll(`${RENEW} --remove NODE_OPTIONS\n${HELM}`);
  }

  /** After a failed rollout, restarts a node that it has not reached, in two ways. */
  async #requireOldTemplateKept(): Promise<void> {
    const laptop = this.#laptop;
    await this.#requireNoFailure();
    const [other, set] = (await laptop.run(STATUS)).match(/^(\S+)-\d+(?= +1\/1)/m) ?? [];
    const ready = `wait --for create --for condition=Ready pod/${other} --timeout 1m`;
    await laptop.type(`kubectl delete pod ${other} --namespace shop`);
    await laptop.kubectl(ready);
    await laptop.kubectl(`scale statefulset ${set} --replicas 0`);
    await laptop.kubectl(`wait --for delete pod/${other} --timeout 1m`);
    await laptop.kubectl(`scale statefulset ${set} --replicas 1`);
    await laptop.kubectl(ready);
    // Two nodes were down, so requests have failed.
    await laptop.checkWrites();
    await laptop.startApp(this.#url);
  }

  async rollWithoutNode(): Promise<void> {
    const laptop = this.#laptop;
    await laptop.run("kubectl cordon machine; kubectl delete pod db-1-1 --namespace shop");
    // The hooks may use the cordoned machine, but a node's new pod asks for too many cores.
    const values = "patienceSeconds=10,tolerations[0].operator=Exists,resources.requests.cpu=900";
    const change = () =>
      assert.rejects(laptop.type(`${HELM} --set ${values}`), /db-1 is not ready/);
    assert.deepEqual(await this.#restartedBy(change), ["db-1-1"]);
    await laptop.run("kubectl uncordon machine");
    assert.deepEqual(await this.#restartedBy(() => laptop.type(HELM)), ["db-1-1"]);
    await this.#requireNoFailure();
  }

  async refuseMistakes(): Promise<void> {
    const laptop = this.#laptop;
    const restarted = await this.#restartedBy(async () => {
      await assert.rejects(
        laptop.type(HELM.replace("production", "old")),
        /a newer state of the folder/,
      );
      await laptop.type(`${FROM_CI}`);
      const refusal = await laptop.type("helm rollback balsa 1 --namespace shop").catch(String);
      await laptop.type(
        `${/kubectl delete secret .*? shop/.exec(refusal) ?? assert.fail(refusal)}`,
      );
      await assert.rejects(
        laptop.type(`${RENEW}\n${HELM}`.replaceAll("production", "old")),
        /old copy of the folder/,
      );
      await laptop.run("sed s/secret-key/wrong/ s3.ini > wrong.ini");
      await assert.rejects(
        laptop.type(`${RENEW} --archive-credentials wrong.ini\n${HELM}`),
        /cannot use the archive/,
      );
      await laptop.type(`${RENEW} --archive-credentials s3.ini`);
    });
    assert.deepEqual(restarted, []);
    await laptop.type(HELM);
  }

  async renew(): Promise<void> {
    const laptop = this.#laptop;
    const script = `const socket = tls.connect(4001, { rejectUnauthorized: false }, () => {
      console.log(socket.getPeerX509Certificate().toString());
      socket.destroy();
    })`;
    assert.deepEqual(
      await this.#restartedBy(() => laptop.type(`${blocks("Renew the certificates")[0]?.text}`)),
      [],
    );
    for (const id of [1, 2, 3]) {
      const presented = await laptop.kubectl(`exec db-${id}-${id} -- node -e '${script}'`);
      assert.equal(
        presented.trim(),
        (await laptop.run(`cat production/certs/node-${id}.pem`)).trim(),
      );
    }
    await this.#requireNoFailure();
  }

  async killPod(): Promise<void> {
    const laptop = this.#laptop;
    const { leader } = await laptop.healthy();
    const startMs = performance.now();
    const pod = `db-${leader?.id}-${leader?.id}`;
    await laptop.sandbox.run("/", `pkill -KILL --full 'main.js serve --id ${leader?.id} '`);
    await laptop.type(`kubectl delete pod ${pod} --force --grace-period 0 --namespace shop`);
    await laptop.kubectl(`wait --for create --for condition=Ready pod/${pod} --timeout 3m`);
    console.log(`  the pod is back after ${Math.round(performance.now() - startMs)} ms`);
    await laptop.healthy();
    await this.#requireNoFailure();
  }

  async restart(): Promise<void> {
    await this.#requireKubectlRefused();
    const values = GUIDE.find(({ heading }) => heading === "Restart the nodes")?.text;
    await this.#laptop.run("cat >> balsa.yaml", values);
    await this.#roll(HELM);
  }

  async #requireKubectlRefused(): Promise<void> {
    for (const change of ["rollout restart", "rollout undo", "set resources --limits cpu=2"])
      await assert.rejects(
        this.#laptop.type(`kubectl ${change} statefulset ${NODES} --namespace shop`),
        /only helm upgrade may/,
      );
  }

  async deleteVolume(): Promise<void> {
    const laptop = this.#laptop;
    await laptop.type(`${blocks("A pod or a volume is lost")[0]?.text}`);
    await laptop.until(
      "kubectl logs db-2-2 --container prepare --namespace shop",
      /copy the data from the running cluster/,
    );
    await laptop.healthy();
    await this.#requireNoFailure();
  }

  async scale(): Promise<void> {
    const laptop = this.#laptop;
    const [grow, shrink] = blocks("Grow and shrink");
    assert(grow && shrink && commandsOf(grow).length <= 3 && commandsOf(shrink).length <= 3);
    assert.deepEqual(await this.#restartedBy(() => laptop.type(grow.text)), ["db-4-4", "db-5-5"]);
    await laptop.healthy(2);
    await laptop.run("npx balsa transfer --to 4 --context production");
    const [remove, helm, deleteVolumes] = commandsOf(shrink);
    await laptop.type(`${remove}\n${helm}`);
    await laptop.healthy();
    // The old volumes still exist.
    assert.deepEqual(await this.#restartedBy(() => laptop.type(grow.text)), ["db-4-6", "db-5-7"]);
    await laptop.healthy(2);
    const deleted = await laptop.type(`${remove}\n${helm}\n${deleteVolumes}`);
    assert.match(deleted, /"data-db-4-4" deleted.*"data-db-5-5" deleted/s);
    await laptop.healthy();
    await this.#requireNoFailure();
  }

  async replaceMachine(): Promise<void> {
    const laptop = this.#laptop;
    await laptop.kubectl("scale statefulset db-3 --replicas 0");
    await laptop.kubectl("wait --for delete pod/db-3-3 --timeout 1m");
    const replace = () =>
      laptop.type(`npx balsa machine replace db-3 db-3 --context production\n${HELM}`);
    assert.deepEqual(await this.#restartedBy(replace), ["db-3-8"]);
    await laptop.healthy();
    await this.#requireNoFailure();
  }

  async enlargeVolumes(): Promise<void> {
    const laptop = this.#laptop;
    await laptop.run("echo 'storage: { size: 20Gi }' >> balsa.yaml; sed -i s/100m/90m/ balsa.yaml");
    const tooLarge = "--set patienceSeconds=10,resources.requests.cpu=900";
    const printed = `${blocks("Larger volumes")[0]?.text.trim()} ${tooLarge}`;
    await assert.rejects(laptop.type(printed), /the rollout has stopped/);
    await laptop.until(STATUS, /Pending/);
    await this.#requireOldTemplateKept();
    await this.#roll(HELM);
  }

  async undo(): Promise<void> {
    const laptop = this.#laptop;
    const [search, undo] = commands("Rows were deleted by mistake");
    assert.equal(
      (await laptop.query("DELETE FROM orders WHERE day < 20 RETURNING id")).length,
      400,
    );
    const found = await laptop.type(`${search}`);
    const [, write] = /^ *(\d+) .* 400 +DELETE FROM orders/m.exec(found) ?? assert.fail(found);
    await laptop.type(`${undo}`.replace("812", `${write}`), "main");
    assert.deepEqual(await laptop.query(ORDERS), this.#orders);
  }

  async rotate(): Promise<void> {
    const laptop = this.#laptop;
    const [begin, change, distrust, finish] = ROTATION.map(({ text }) =>
      text
        .replace(/^for host.*^done$/ms, HELM)
        .replace(/^npx balsa archive drill.*/m, `${commands("Run it").at(-1)}`),
    );
    const deploy = async (printed: string) => {
      await this.#requireNoFailure();
      this.#url = `${/^balsa:\/\/.*/m.exec(printed)}`;
      await laptop.startApp(this.#url);
    };
    await deploy(await laptop.type(`${begin}`));
    await laptop.type(`${change}`, "production");
    await deploy(await laptop.type(`${distrust}`));
    await laptop.type(`${finish}`, "production");
    await assert.rejects(laptop.type("npx balsa user list --context old"), /unknown CA/);
    await this.#requireNoFailure();
  }

  async reinstall(): Promise<void> {
    const laptop = this.#laptop;
    await laptop.type("kubectl scale statefulset db-1 --replicas 2 --namespace shop");
    await laptop.until(
      "kubectl logs db-1-2 --container prepare --namespace shop",
      /not a node of the cluster/,
    );
    await laptop.healthy();
    await laptop.type(`kubectl scale statefulset --all --replicas 0 --namespace shop\n${HELM}`);
    await laptop.checkWrites();
    await laptop.type("helm uninstall balsa --namespace shop --wait --cascade foreground");
    await assert.rejects(laptop.type(HELM.replace("production", "old")), /moved its backup/);
    await laptop.type(HELM);
    await laptop.checkWrites();
  }

  async rebuild(): Promise<void> {
    const laptop = this.#laptop;
    const printed = `${blocks("Rebuild a lost cluster")[0]?.text}`;
    await assert.rejects(laptop.type(printed, "production"), /still running/);
    await laptop.type("kubectl delete namespace shop");
    const { acknowledged, archived } = await laptop.appLog();
    await assert.rejects(laptop.type(HELM), /cannot start a new cluster/);
    const advice = await laptop.type(printed, "production");
    await laptop.type(`${/kubectl delete all.*/.exec(advice) ?? assert.fail(advice)}`);
    await laptop.healthy();
    const missing = await laptop.missing(acknowledged);
    console.log(`  ${missing.length} of the last writes had not been archived`);
    assert(archived > 0 && missing.every((id) => id > archived));
    assert.deepEqual(missing, acknowledged.slice(acknowledged.length - missing.length));
    assert.deepEqual(await laptop.query(ORDERS), this.#orders);
    await laptop.startApp(this.#url);
    assert.equal(
      await laptop.kubectl("exec statefulset/db-1 -- printenv BALSA_ARCHIVE_KEEP_DAYS"),
      "30\n",
    );
  }

  async changeImage(): Promise<void> {
    await this.#laptop.run(`sed -i 's|^image:.*|image: ${NEXT_IMAGE}|' balsa.yaml`);
    assert.match(await this.#roll(`${FROM_CI}`), /switching to the engine version next/);
    assert.match(
      await this.#laptop.run("npx balsa sql 'CALL answer()' --context production"),
      /42/,
    );
    assert.match(
      await this.#roll("helm rollback balsa --namespace shop"),
      /switching to the engine/,
    );
  }
}
