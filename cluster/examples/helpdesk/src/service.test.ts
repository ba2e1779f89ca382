/** Tests the helpdesk over HTTP, on a real cluster whose leader is killed or cut off. */

import assert from "node:assert/strict";
import { get, type IncomingMessage } from "node:http";
import { createInterface } from "node:readline";
import { after, before, beforeEach, type TestContext, test } from "node:test";
import { fileURLToPath } from "node:url";
import { assertNoStaleReads, record, TestCluster } from "balsa/testing";
import * as v from "valibot";
import { ormOf } from "./customers.ts";
import { ticket } from "./schema.ts";
import { startService } from "./service.ts";

const TICKETS = v.array(
  v.object({ reference: v.string(), isUrgent: v.boolean(), replies: v.array(v.unknown()) }),
);

let cluster: TestCluster;

before(async () => {
  const procedures = fileURLToPath(new URL("procedures.js", import.meta.url));
  cluster = await TestCluster.start({ procedures });
});
beforeEach(() => cluster.reset());
after(() => cluster.stop());

/** Starts an instance of the service for one test, and signs up the customer "acme". */
async function start(context: TestContext, db = cluster.connect(), escalationCron = "@yearly") {
  const service = await startService(db, { escalationCron });
  context.after(() => service.stop());
  const acme = `${service.url}/customers/acme`;
  await send("PUT", acme);
  return { ...service, acme };
}

/** Sends a request that must succeed, and repeats it after status 503, as a real caller would. */
async function send(method: string, url: string, body?: object, retries = 5): Promise<unknown> {
  const headers = { "content-type": "application/json" };
  const response = await fetch(url, { method, headers, body: JSON.stringify(body) });
  const text = await response.text();
  if (response.status === 503 && retries > 0) return send(method, url, body, retries - 1);
  assert.ok(response.ok, `status ${response.status} for ${method} ${url}: ${text}`);
  return text === "" ? undefined : JSON.parse(text);
}

function open(customer: string, reference: string | number, subject = "The printer is jammed") {
  return send("PUT", `${customer}/tickets/${reference}`, { subject });
}

async function list(customer: string, search = "") {
  return v.parse(
    TICKETS,
    await send("GET", `${customer}/tickets?${new URLSearchParams({ search })}`),
  );
}

/** Yields each list of tickets that the live page receives. */
async function* livePage(customer: string) {
  const response = await new Promise<IncomingMessage>((resolve, reject) =>
    get(`${customer}/events`, { signal: AbortSignal.timeout(90_000) }, resolve).on("error", reject),
  );
  for await (const line of createInterface(response)) {
    if (line.startsWith("data:")) yield v.parse(TICKETS, JSON.parse(line.slice("data:".length)));
  }
}

/** Waits until the page shows this many tickets with exactly one reply. */
async function acknowledged(page: ReturnType<typeof livePage>, count: number) {
  for await (const tickets of page) {
    if (tickets.filter(({ replies }) => replies.length === 1).length === count) return;
  }
  assert.fail("the event stream has ended");
}

test("a search finds only the customer's own open tickets", async (context) => {
  const { url, acme } = await start(context);
  const other = `${url}/customers/other`;
  await send("PUT", other);
  await Promise.all([
    open(acme, "a"),
    open(acme, "b"),
    open(acme, "c", "No coffee"),
    open(other, "d"),
  ]);
  await send("POST", `${acme}/tickets/b/close`);

  const found = await list(acme, 'jam "printers');
  assert.deepEqual(
    found.map(({ reference }) => reference),
    ["a"],
  );
  await assert.rejects(open(acme, "e", ""), /status 400/);
});

test("a ticket gets one job, even if its request and its transaction run twice", async (context) => {
  const db = cluster.connect({ repeatTransactions: true });
  const { acme } = await start(context, db);
  await Promise.all([open(acme, "twice"), open(acme, "twice")]);
  assert.equal((await db.database("customer-acme").sql`SELECT id FROM db_job`.all()).length, 1);
});

test("the schedule escalates an overdue ticket, which is then claimed first", async (context) => {
  const db = cluster.connect();
  const { acme } = await start(context, db, "* * * * * *");
  await open(acme, "new");
  const old = { reference: "old", subject: "Is anyone there?" };
  await ormOf(db, "customer-acme")
    .insert(ticket)
    .values({ ...old, openedAt: new Date(0) });

  for await (const tickets of livePage(acme)) if (tickets.some(({ isUrgent }) => isUrgent)) break;
  assert.deepEqual(await send("POST", `${acme}/agents/ada/claim`), old);
});

test("stopping the service ends its event streams cleanly", async (context) => {
  const { acme, stop } = await start(context);
  const page = livePage(acme);
  await page.next();
  await stop();
  assert.equal((await page.next()).done, true);
});

test("every instance of the service sees a new ticket immediately", async (context) => {
  const [one, other] = [record(cluster.connect()), record(cluster.connect())];
  const [first, second] = await Promise.all([start(context, one), start(context, other)]);
  const follower = ((await cluster.leader()).id % 3) + 1;
  await cluster.caughtUp();

  // This node will not receive any of the tickets, but it still responds to clients.
  await cluster.partition([[follower]]);
  for (let number = 0; number < 20; number += 1) {
    await open(first.acme, number);
    await list(second.acme);
  }
  await cluster.heal();
  assertNoStaleReads(one, other);
});

test("no ticket is claimed twice when the leader is cut off", async (context) => {
  const { acme } = await start(context);
  await Promise.all(Array.from({ length: 10 }, (_, number) => open(acme, number)));
  const claim = (agent: number) => send("POST", `${acme}/agents/${agent}/claim`);
  const leader = await cluster.leader();

  await cluster.partition([[leader.id]]);
  const claims = await Promise.all(Array.from({ length: 15 }, (_, agent) => claim(agent)));
  await cluster.heal();
  assert.equal(claims.filter((claimed) => claimed !== null).length, 10);
  assert.deepEqual(await claim(0), claims[0]);
});

test("nothing is lost when the leader is killed while customers come and go", async (context) => {
  const { url, acme } = await start(context);
  const page = livePage(acme);
  await page.next();
  const leader = await cluster.leader();

  async function comeAndGo(name: string) {
    for (let round = 0; round < 2; round += 1) {
      const customer = `${url}/customers/trial-${name}${round}`;
      await send("PUT", customer);
      await open(customer, "first");
      await acknowledged(livePage(customer), 1);
      // The customer leaves with an open page and a pending job.
      await open(customer, "last");
      await send("DELETE", customer).catch((error) => assert.match(error.message, /status 404/));
      await assert.rejects(open(customer, "late"), /status 404/);
    }
  }
  const trials = ["a", "b", "c"].map(comeAndGo);
  const requests = Array.from({ length: 40 }, (_, number) => open(acme, number));
  await Promise.race(requests);
  await leader.kill();
  await Promise.all([...requests, ...trials]);

  await acknowledged(page, 40);
  assert.equal((await list(acme, "printer")).length, 40);
  leader.start();
  await cluster.assertIdentical();
  // Balsa replaces a child process that crashes, so only the logs would show it.
  assert.doesNotMatch(
    cluster.logTail(Infinity),
    /it exited|writer process exited|reader process died/,
  );
});
