/** Checks the certificates from `balsa cert` with node:crypto and OpenSSL. */

import { execFileSync } from "node:child_process";
import { createHash, X509Certificate } from "node:crypto";
import { mkdtempSync, readdirSync, readFileSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createSecureContext } from "node:tls";
import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { createAuthority, issueCertificate } from "../../src/tls/certificate.ts";
import { writeCertificates } from "../../src/tls/certificate-files.ts";
import { roleOf } from "../../src/tls/identity.ts";

let dir = "";
beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "balsa-cert-"));
});
afterEach(() => rmSync(dir, { recursive: true, force: true }));

const NODES = new Map([
  [1, ["db-1", "10.0.0.1"]],
  [2, ["db-2", "2001:db8::7:1", "::ffff:10.0.0.2", "fe80::"]],
]);
const write = () => writeCertificates({ dir, nodes: NODES, clients: ["app"], days: 90 });
const read = (name: string) => readFileSync(join(dir, name), "utf8");
const certificate = (name: string) => new X509Certificate(read(name));

describe("balsa cert", () => {
  test("each certificate is signed by the CA, matches its key and names its owner", async () => {
    const files = await write();
    const ca = certificate("ca.pem");
    expect(ca.ca).toBe(true);
    expect(files.map(({ path }) => path)).toEqual(
      ["ca", "node-1", "node-2", "client-app"].map((name) => join(dir, `${name}.pem`)),
    );
    for (const name of ["node-1", "node-2", "client-app"]) {
      const issued = certificate(`${name}.pem`);
      expect(issued.checkIssued(ca) && issued.verify(ca.publicKey), name).toBe(true);
      expect(issued.ca).toBe(false);
      createSecureContext({ cert: read(`${name}.pem`), key: read(`${name}.key`) });
      const days = (Date.parse(issued.validTo) - Date.now()) / 86_400_000;
      expect(Math.round(days)).toBe(90);
    }
    expect(roleOf(certificate("node-2.pem").subjectAltName)).toEqual({ kind: "node", id: 2 });
    expect(roleOf(certificate("client-app.pem").subjectAltName)).toEqual({
      kind: "client",
      name: "app",
    });
  });

  test("a node's certificate covers its names and addresses, including loopback", async () => {
    await write();
    const [one, two] = [certificate("node-1.pem"), certificate("node-2.pem")];
    for (const name of ["db-1", "localhost"]) expect(one.checkHost(name)).toBe(name);
    expect(one.checkHost("db-2")).toBeUndefined();
    for (const address of ["10.0.0.1", "127.0.0.1", "::1"])
      expect(one.checkIP(address)).toBe(address);
    expect(one.checkIP("10.0.0.2")).toBeUndefined();
    for (const address of NODES.get(2)?.slice(1) ?? []) expect(two.checkIP(address)).toBe(address);
    expect(certificate("client-app.pem").checkHost("localhost")).toBeUndefined();
  });

  test("keys are readable only by their owner", async () => {
    await write();
    const keys = readdirSync(dir).filter((name) => name.endsWith(".key"));
    expect(keys).toHaveLength(4);
    for (const name of keys) expect(statSync(join(dir, name)).mode & 0o777, name).toBe(0o600);
  });

  test("a second run renews the certificates and keeps the CA", async () => {
    await write();
    const [ca, node] = [read("ca.pem"), read("node-1.pem")];
    await write();
    expect(read("ca.pem")).toBe(ca);
    expect(read("node-1.pem")).not.toBe(node);
    expect(certificate("node-1.pem").checkIssued(certificate("ca.pem"))).toBe(true);
  });

  test("issuing fails if the CA key is missing or does not match", async () => {
    await write();
    rmSync(join(dir, "ca.key"));
    await expect(write()).rejects.toThrow(/ca\.pem exists without .*ca\.key: copy/);
    const [one, other] = [await createAuthority("one", 10), await createAuthority("other", 10)];
    const request = { name: "x", hosts: [], role: "balsa://*/client/x", isServer: false, days: 1 };
    await expect(issueCertificate({ cert: one.cert, key: other.key }, request)).rejects.toThrow(
      /key does not match/,
    );
  });

  test("the key identifier of a CA is the SHA-1 of its public key info, as existing CAs require", async () => {
    const ca = new X509Certificate((await createAuthority("any", 1)).cert);
    const info = ca.publicKey.export({ type: "spki", format: "der" });
    expect(ca.raw.includes(createHash("sha1").update(info).digest())).toBe(true);
  });

  test("a certificate expires no later than its CA", async () => {
    const ca = await createAuthority("short", 3);
    const request = { name: "x", hosts: [], role: "balsa://*/client/x", isServer: false, days: 30 };
    const issued = new X509Certificate((await issueCertificate(ca, request)).cert);
    expect(issued.validTo).toBe(new X509Certificate(ca.cert).validTo);
  });

  test("a certificate can have an expiry date after 2049, when the date encoding changes", async () => {
    const end = new X509Certificate((await createAuthority("long", 365 * 40)).cert).validTo;
    expect(new Date(end).getUTCFullYear()).toBeGreaterThan(2050);
  });

  test("openssl accepts the certificates under its strict rules", {
    tags: ["openssl"],
  }, async () => {
    await write();
    const verify = (name: string, purpose: string) =>
      execFileSync(
        "openssl",
        [
          ...["verify", "-x509_strict", "-purpose", purpose, "-CAfile", join(dir, "ca.pem")],
          join(dir, name),
        ],
        { stdio: "pipe" },
      ).toString();
    for (const purpose of ["sslserver", "sslclient"]) {
      expect(verify("node-2.pem", purpose)).toMatch(/OK/);
    }
    expect(verify("client-app.pem", "sslclient")).toMatch(/OK/);
    expect(() => verify("client-app.pem", "sslserver")).toThrow(/unsuitable|purpose/);
  });
});

describe("the role in a certificate", () => {
  test.each([
    ["DNS:db-1, URI:balsa://*/node/7", { kind: "node", id: 7 }],
    ["URI:balsa://*/node/*", { kind: "node", id: null }],
    ["URI:balsa://*/client/app", { kind: "client", name: "app" }],
    [undefined, { kind: "client", name: null }],
    ["DNS:db-1", { kind: "client", name: null }],
    // Cluster-specific roles are not supported yet, so they grant no privileges.
    ["URI:balsa://c1/node/7", { kind: "client", name: null }],
    ["URI:balsa://*/node/0", { kind: "client", name: null }],
    ["URI:balsa://*/node/7x", { kind: "client", name: null }],
    ["URI:balsa://*/node/7, URI:balsa://*/client/app", { kind: "client", name: null }],
    ['DNS:"a, URI:balsa://*/node/7, b"', { kind: "client", name: null }],
  ])("the names %s are parsed as %j", (names, identity) => {
    expect(roleOf(names)).toEqual(identity);
  });
});
