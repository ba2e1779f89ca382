/**
 * Runs one version of an application: `life-cycle.mjs NAME VERSION TARGET`. The target is
 * `{ file }`, or `{ endpoints, url }`.
 *
 * The application's `open(target, version)` creates or changes the schema with its own tools, and
 * returns `add(n)` and `read()`. Version 2 rebuilds the parent table if the tools support it, and
 * writes while the leader is killed.
 */

import { once } from "node:events";
import { inspect } from "node:util";

const [name, version, target] = process.argv.slice(2);
const { open } = await import(`./${name}.mjs`);
const application = await open(JSON.parse(target), Number(version));

/**
 * Retries a transaction that was aborted because the leader died. Any other error fails the run.
 */
async function add(from, to) {
  for (let n = from, retries = 0; n <= to; ) {
    try {
      await application.add(n);
      n += 1;
    } catch (error) {
      retries += 1;
      if (retries > 3 || !/TRANSACTION_ABORTED|P2034/.test(inspect(error, { depth: 5 })))
        throw error;
    }
  }
}

if (version === "1") await add(1, 10);
else {
  await add(11, 15);
  const killed = once(process, "message");
  process.send("kill");
  await add(16, 35);
  await killed;
  await add(36, 40);
}
process.send(await application.read(), () => process.exit(0));
