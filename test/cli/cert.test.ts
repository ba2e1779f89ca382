/** `balsa cert` never issues a certificate to the wrong node or silently overwrites one. */

import { X509Certificate } from "node:crypto";
import { copyFileSync, existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, expect, test } from "vitest";
import { runProgram } from "../../src/cli/program.ts";

let dir = "";
const read = (name: string) => readFileSync(join(dir, name), "utf8");
const namesOf = (name: string) => new X509Certificate(read(name)).subjectAltName;

async function cert(...flags: string[]): Promise<{ status: number; text: string }> {
  let text = "";
  const add = (part: string) => {
    text += part;
  };
  const status = await runProgram(["cert", "--dir", dir, ...flags], { out: add, err: add });
  return { status, text };
}

beforeEach(async () => {
  dir = mkdtempSync(join(tmpdir(), "balsa-cert-"));
  const { text } = await cert("--nodes", "1=db-1+2001:db8::7,3=db-3+10.0.0.3", "--client", "app");
  expect(text).toContain("Created a new CA");
});
afterEach(() => rmSync(dir, { recursive: true }));

test("--renew replaces every certificate and keeps its id, host names and CA", async () => {
  const files = ["node-1.pem", "node-3.pem", "client-app.pem"];
  const [ca, before, names] = [read("ca.pem"), files.map(read), files.map(namesOf)];
  expect(await cert("--renew")).toEqual({
    status: 0,
    text: expect.stringContaining("existing CA"),
  });
  expect(files.map(namesOf)).toEqual(names);
  expect(files.map(read).filter((text) => before.includes(text))).toEqual([]);
  expect(read("ca.pem")).toBe(ca);
});

test.each([
  [["--nodes", "db-4"], /each node needs its id/],
  [["--nodes", "db-1,db-3,db-4", "--replace"], /each node needs its id/],
  [["--nodes", "1=db-4,4=db-4"], /refusing to overwrite .*node-1.pem/],
  [["--client", "app"], /refusing to overwrite .*client-app.pem/],
  [["--renew", "--nodes", "1=db-4"], /cannot be used with/],
])(
  "balsa cert %j is rejected in a directory that already has certificates",
  async (flags, message) => {
    const before = read("node-1.pem");
    expect(await cert(...flags)).toEqual({ status: 2, text: expect.stringMatching(message) });
    expect(read("node-1.pem")).toBe(before);
    expect(existsSync(join(dir, "node-4.pem"))).toBe(false);
  },
);

test("--replace changes a node's host names", async () => {
  expect((await cert("--nodes", "3=db-4", "--replace")).status).toBe(0);
  expect(namesOf("node-3.pem")).toContain("DNS:db-4");
});

test("--renew rejects a renamed certificate", async () => {
  copyFileSync(join(dir, "node-3.pem"), join(dir, "node-2.pem"));
  expect((await cert("--renew")).text).toMatch(/node-2.pem contains the certificate of another/);
});

test("--renew rejects a certificate issued by another CA", async () => {
  await cert("--dir", join(dir, "staging"), "--nodes", "1=staging-1");
  copyFileSync(join(dir, "staging", "node-1.pem"), join(dir, "node-1.pem"));
  expect((await cert("--renew")).text).toMatch(/node-1.pem was not issued by the CA/);
});

test("--renew does not create a missing CA", async () => {
  for (const name of ["ca.pem", "ca.key"]) rmSync(join(dir, name));
  expect((await cert("--renew")).text).toMatch(/has certificates, but not their CA/);
  expect((await cert("--renew", "--dir", join(dir, "other"))).text).toMatch(
    /no certificates to renew/,
  );
  expect(existsSync(join(dir, "ca.pem")) || existsSync(join(dir, "other"))).toBe(false);
});
