/**
 * Attacks the ports of a TLS cluster while a legitimate client keeps working. The attackers have no
 * rights, except for one that has the `read` role.
 */

import { readdirSync, readFileSync, readlinkSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { afterEach, expect, test } from "vitest";
import type { SecurityOptions } from "../../src/client/index.ts";
import { TestCluster } from "../../src/testing/cluster.ts";
import { createAuthority, issueCertificate } from "../../src/tls/certificate.ts";
import { certificateOf, writeCertificates } from "../../src/tls/certificate-files.ts";
import { clientRole } from "../../src/tls/identity.ts";
import { createToken } from "../../src/tls/token.ts";
import { cases, seed } from "../support/runner/cases.ts";
import { randomOf } from "../support/runner/random.ts";
import { ATTACKS } from "./hostile-ports/attacks.ts";
import { integer, pick, type Target } from "./hostile-ports/connections.ts";

const ATTACKERS = 6;
const ATTACK_MS = cases(180_000);
const REPORT_MS = 60_000;
const MARKER = "the-secret-that-no-attacker-may-read";
/** Every metric starts with this text. */
const METRIC = "# HELP";
/** Allows for fluctuation in the number of peer and client connections. */
const SOCKETS_SPARE = 6;
const MIB = 1024 * 1024;
const MEMORY_SPARE = 300 * MIB;
const UNSERVED_MS_MAX = 30_000;

let cluster: TestCluster;

afterEach(() => cluster?.stop());

type Callers = Pick<Target, "strangers" | "reader" | "node">;

async function makeCallers(): Promise<Callers> {
  const { admin } = cluster;
  const dir = join(cluster.dir, "certs");
  await writeCertificates({ dir, nodes: new Map(), clients: ["stranger"], days: 1 });
  const { ca } = certificateOf(dir, "ca");
  await admin.addUser("reader", "read");
  await admin.addUser("removed", "admin");
  const removed = await admin.addToken("removed");
  await admin.removeUser("removed");
  const role = { name: "admin", hosts: [], role: clientRole("admin"), isServer: false, days: 1 };
  const foreign = await issueCertificate(await createAuthority("stranger", 1), role);
  return {
    strangers: [
      { tls: { ca } },
      { tls: { ca }, token: createToken() },
      { tls: { ca }, token: removed },
      { tls: certificateOf(dir, "client-stranger") },
      { tls: { ca, ...foreign } },
    ],
    reader: { tls: { ca }, token: await admin.addToken("reader") },
    node: { tls: certificateOf(dir, "node-2") },
  };
}

interface Resources {
  readonly sockets: number;
  readonly bytes: number;
}

/** Returns the socket count and memory use of a node's process. Works only on Linux. */
function resourcesOf(pid: number | null): Resources {
  if (process.platform !== "linux" || pid === null) return { sockets: 0, bytes: 0 };
  const files = readdirSync(`/proc/${pid}/fd`).map((name) => {
    try {
      return readlinkSync(`/proc/${pid}/fd/${name}`);
    } catch {
      return "";
    }
  });
  const kib = /VmRSS:\s+(\d+)/.exec(readFileSync(`/proc/${pid}/status`, "utf8"))?.[1];
  const sockets = files.filter((file) => file.startsWith("socket:")).length;
  return { sockets, bytes: Number(kib) * 1024 };
}

class Run {
  readonly #callers: Callers;
  readonly #writer: SecurityOptions;
  readonly #end = performance.now() + ATTACK_MS;
  readonly attacks = new Map<string, number>();
  readonly findings: string[] = [];
  #attackers = ATTACKERS;
  #begun = 0;
  /** The attacks in which the authorized reader managed to read the secret. */
  readonly read = new Set<string>();
  served = 0;
  slowestMs = 0;

  constructor(callers: Callers, writer: SecurityOptions) {
    this.#callers = callers;
    this.#writer = writer;
  }

  async attacker(): Promise<void> {
    const names = Object.keys(ATTACKS);
    while (this.findings.length === 0) {
      const number = this.#begun;
      const random = randomOf(seed * 1_000_000 + number);
      const name = pick(random, names);
      if (performance.now() > this.#end) break;
      this.#begun += 1;
      const finding = (text: string) => {
        this.findings.push(`${text}, after attack ${number}, "${name}"`);
      };
      const inspect = (bytes: Buffer, isReader = false) => {
        const secret = [MARKER, METRIC].find((text) => bytes.includes(text));
        if (secret === undefined) return;
        if (isReader) this.read.add(name);
        else finding(`a stranger has received "${secret}"`);
      };
      const { endpoint: address } = cluster.node(1 + integer(random, 3));
      try {
        await ATTACKS[name]?.({ ...this.#callers, address, random, inspect });
      } catch (error) {
        finding(String(error));
      }
      this.attacks.set(name, (this.attacks.get(name) ?? 0) + 1);
    }
    this.#attackers -= 1;
  }

  /** Writes and reads until the attackers have finished. */
  async client(): Promise<void> {
    const db = cluster.connect({ ...this.#writer, deadlineMs: UNSERVED_MS_MAX });
    const insert = db.prepare("INSERT INTO ledger VALUES (?)");
    const count = db.prepare("SELECT count(*) AS n FROM ledger");
    while (this.#attackers > 0) {
      const beganMs = performance.now();
      try {
        await insert.run(this.served + 1);
        this.served += 1;
        const row = await count.get();
        if (row?.["n"] !== this.served) this.findings.push(`${row?.["n"]} rows of ${this.served}`);
      } catch (error) {
        this.findings.push(`the client was refused: ${String(error)}`);
      }
      this.slowestMs = Math.max(this.slowestMs, performance.now() - beganMs);
      await pause(20);
    }
  }

  async reporter(): Promise<void> {
    let nextMs = performance.now() + REPORT_MS;
    while (this.#attackers > 0) {
      await pause(100);
      const stopped = cluster.nodes.find(({ pid }) => pid === null);
      if (stopped !== undefined) {
        this.findings.push(`node ${stopped.id} has stopped:\n${stopped.logTail(15)}`);
        return;
      }
      if (performance.now() < nextMs) continue;
      nextMs += REPORT_MS;
      process.stdout.write(`${this.summary()}\n`);
    }
  }

  summary(): string {
    const all = [...this.attacks.values()].reduce((sum, count) => sum + count, 0);
    const nodes = cluster.nodes.map(({ pid }) => {
      const { sockets, bytes } = resourcesOf(pid);
      return `${sockets} sockets and ${Math.round(bytes / MIB)} MiB`;
    });
    const client = `${this.served} writes beside them, the slowest ${Math.round(this.slowestMs)} ms`;
    return `${all} attacks, ${client}; nodes: ${nodes.join(", ")}`;
  }
}

test("attacks on the ports cannot stop a node, depose the leader, read rows or change anything", {
  timeout: ATTACK_MS + 600_000,
}, async () => {
  // A long election timeout keeps other load on this machine from deposing the leader.
  cluster = await TestCluster.start({
    tls: true,
    args: ["--election-ms", "5000"],
    directConnections: true,
  });
  await cluster.ready();
  const db = cluster.connect();
  await db.exec("CREATE TABLE secret (text); CREATE TABLE ledger (id INTEGER PRIMARY KEY)");
  await db.prepare("INSERT INTO secret VALUES (?)").run(MARKER);
  const callers = await makeCallers();
  await cluster.admin.addUser("shop", "write");
  const token = await cluster.admin.addToken("shop");
  const users = await cluster.admin.users();
  // The nodes create the tables of statistics themselves, once the ledger has grown.
  const objects = "SELECT name, sql FROM sqlite_schema WHERE name NOT GLOB 'sqlite_stat?'";
  const schema = () => db.prepare(`${objects} ORDER BY name`).all();
  const tables = await schema();
  const { term, id: leader } = await cluster.admin.leader();
  const pids = cluster.nodes.map(({ pid }) => pid);
  const before = pids.map(resourcesOf);

  const run = new Run(callers, { ...callers.reader, token });
  const attackers = Array.from({ length: ATTACKERS }, () => run.attacker());
  await Promise.all([run.client(), run.reporter(), ...attackers]);
  const counts = [...run.attacks].map(([name, count]) => `${name} ${count}`).join(", ");
  process.stdout.write(`seed ${seed}: ${run.summary()}; ${counts}\n`);
  expect(run.findings).toEqual([]);
  expect([...run.read], "no call of the reader was valid").not.toEqual([]);
  expect(cluster.nodes.map(({ pid }) => pid)).toEqual(pids);
  expect(await cluster.admin.leader()).toMatchObject({ term, id: leader });
  expect(await db.prepare("SELECT text FROM secret").all()).toEqual([{ text: MARKER }]);
  expect(await schema()).toEqual(tables);
  expect(await cluster.admin.users()).toEqual(users);
  // A node takes up to two minutes to close the sockets of clients that have disappeared.
  await cluster.until("sockets or memory did not return to normal", 180_000, async () => {
    const isNormal = pids.every((pid, at) => {
      const { sockets, bytes } = resourcesOf(pid);
      const { sockets: socketsBefore, bytes: bytesBefore } = before[at] as Resources;
      return sockets <= socketsBefore + SOCKETS_SPARE && bytes <= bytesBefore + MEMORY_SPARE;
    });
    return isNormal || null;
  });
  process.stdout.write(`at the end: ${run.summary()}\n`);
});
