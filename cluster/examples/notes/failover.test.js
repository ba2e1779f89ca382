/** Runs the production build on three nodes, and kills the leader under load. */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:net";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { TestCluster } from "balsa/testing";

async function startServer(t, cluster) {
  const probe = createServer().listen(0, "127.0.0.1");
  await once(probe, "listening");
  const { port } = probe.address();
  await once(probe.close(), "close");
  const url = `http://127.0.0.1:${port}`;
  const env = { ...process.env, DATABASE_URL: cluster.url, BETTER_AUTH_URL: url };
  const args = ["node_modules/next/dist/bin/next", "start", "-H", "127.0.0.1", "-p", `${port}`];
  const server = spawn(process.execPath, args, { env, stdio: ["ignore", "pipe", "inherit"] });
  t.after(() => server.kill("SIGKILL"));
  for await (const line of createInterface(server.stdout))
    if (line.includes("Ready")) return { url, server };
  throw new Error("the server has not started: run npm run build first");
}

test("a failover loses no note and no job", { timeout: 180_000 }, async (t) => {
  const cluster = await TestCluster.start();
  t.after(() => cluster.stop());
  const { url, server } = await startServer(t, cluster);
  const signUp = await fetch(`${url}/api/auth/sign-up/email`, {
    method: "POST",
    headers: { "content-type": "application/json", origin: url },
    body: JSON.stringify({ name: "Ada", email: "ada@example.com", password: randomUUID() }),
  });
  assert.equal(signUp.status, 200, await signUp.text());
  const headers = { cookie: signUp.headers.get("set-cookie").split(";")[0] };
  assert.match(await (await fetch(url, { headers })).text(), /Ada/);
  const page = await fetch(`${url}/api/notes`, { headers });

  const leader = await cluster.leader();
  const bodies = Array.from({ length: 40 }, (_, number) => `note ${number + 10}`);
  const requests = bodies.map((body) =>
    fetch(`${url}/api/notes`, { method: "POST", headers, body }),
  );
  await Promise.race(requests);
  await leader.kill();
  for (const { status } of await Promise.all(requests)) assert.equal(status, 201);

  let [notes, text] = [[], ""];
  for await (const chunk of page.body.pipeThrough(new TextDecoderStream())) {
    const events = (text + chunk).split("\n\n");
    text = events.pop();
    if (events.length > 0) notes = JSON.parse(events.at(-1).slice("data: ".length));
    if (notes.filter(({ words }) => words === 2).length >= bodies.length) break;
  }
  assert.deepEqual(notes.map(({ body }) => body).sort(), bodies);

  const openPage = await fetch(`${url}/api/notes`, { headers });
  server.kill("SIGTERM");
  await Promise.all([once(server, "exit"), openPage.text()]);
});
