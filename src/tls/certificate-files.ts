/** Writes the files of `balsa cert`: a CA, and certificates of nodes and clients. */

import { X509Certificate } from "node:crypto";
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { BalsaError } from "../model/errors.ts";
import type { KeyPair } from "./certificate.ts";
import type { OwnTlsOptions } from "./credentials.ts";
import { clientRole, hostsOf, nodeRole, roleOf } from "./identity.ts";

export interface CertificateOrder {
  /** Created if it is missing. */
  readonly dir: string;
  /** Names and addresses of each node by its id. */
  readonly nodes: ReadonlyMap<number, readonly string[]>;
  readonly clients: readonly string[];
  readonly days: number;
}

/** The files in `dir` that a node or client uses: `node-1`, `client-app`. */
export function certificateOf(dir: string, name: string): OwnTlsOptions {
  const [ca, cert, key] = ["ca.pem", `${name}.pem`, `${name}.key`].map((file) => join(dir, file));
  return { ca, cert, key } as OwnTlsOptions;
}

export interface CertificateFile {
  /** Of the certificate; the key has the ending `.key`. */
  readonly path: string;
  readonly expires: Date;
}

const CA_DAYS = 3_650;
/** In every node's certificate, for clients on the same machine. */
const LOOPBACK = ["localhost", "127.0.0.1", "::1"];

/**
 * Writes `ca.pem` unless there is one, then `node-ID.pem` and `client-NAME.pem`, and replaces older ones. Returns them in
 * this order. @throws BalsaError INVALID_ARGUMENT for a CA without its key
 */
export async function writeCertificates({
  dir,
  nodes,
  clients,
  days,
}: CertificateOrder): Promise<CertificateFile[]> {
  const { createAuthority, issueCertificate } = await import("./certificate.ts");
  mkdirSync(dir, { recursive: true });
  let authority = readAuthority(dir);
  if (authority === null) {
    const day = new Date().toISOString().slice(0, 10);
    authority = await createAuthority(`Balsa CA ${day}`, CA_DAYS);
    writePair(dir, "ca", authority);
  }
  const written = [describe(join(dir, "ca.pem"), authority)];
  const issue = async (name: string, hosts: readonly string[], role: string) => {
    const isServer = hosts.length > 0;
    const pair = await issueCertificate(authority, { name, hosts, role, isServer, days });
    written.push(writePair(dir, name, pair));
  };
  for (const [id, hosts] of nodes) {
    await issue(`node-${id}`, [...new Set([...hosts, ...LOOPBACK])], nodeRole(id));
  }
  for (const name of clients) await issue(`client-${name}`, [], clientRole(name));
  return written;
}

/**
 * The nodes and clients that have a certificate in `dir`, by what the certificates say. Hosts are without the loopback.
 *
 * @throws BalsaError INVALID_ARGUMENT for a file whose name does not match its certificate, or that another CA has issued
 */
export function readCertificates(dir: string): Pick<CertificateOrder, "nodes" | "clients"> {
  const nodes = new Map<number, readonly string[]>();
  const clients: string[] = [];
  const names = existsSync(dir) ? readdirSync(dir).sort() : [];
  const authority = names.includes("ca.pem") ? parseCertificate(join(dir, "ca.pem")) : null;
  for (const name of names.filter((one) => /^(node|client)-.*\.pem$/.test(one))) {
    const path = join(dir, name);
    const certificate = parseCertificate(path);
    if (authority !== null && !certificate.verify(authority.publicKey)) {
      const message = `${path} was not issued by the CA in ${dir}: move it out of that directory`;
      throw new BalsaError("INVALID_ARGUMENT", message);
    }
    const role = roleOf(certificate.subjectAltName);
    if (role.kind === "node" && role.id !== null && name === `node-${role.id}.pem`) {
      nodes.set(
        role.id,
        hostsOf(certificate).filter((host) => !LOOPBACK.includes(host)),
      );
    } else if (role.kind === "client" && name === `client-${role.name}.pem`) {
      clients.push(role.name);
    } else {
      const message = `${path} contains the certificate of another node or client: move it out of ${dir}`;
      throw new BalsaError("INVALID_ARGUMENT", message);
    }
  }
  return { nodes, clients };
}

function parseCertificate(path: string): X509Certificate {
  const text = readFileSync(path);
  try {
    return new X509Certificate(text);
  } catch (cause) {
    throw new BalsaError("INVALID_ARGUMENT", `${path} is not a certificate: remove it`, { cause });
  }
}

function readAuthority(dir: string): KeyPair | null {
  const [cert, key] = [join(dir, "ca.pem"), join(dir, "ca.key")];
  if (existsSync(cert) && existsSync(key)) {
    return { cert: readFileSync(cert, "utf8"), key: readFileSync(key, "utf8") };
  }
  if (existsSync(cert) || existsSync(key)) {
    const [there, missing] = existsSync(cert) ? [cert, key] : [key, cert];
    const message = `${there} exists without ${missing}: copy that file to it, or make a new CA in another directory`;
    throw new BalsaError("INVALID_ARGUMENT", message);
  }
  return null;
}

function writePair(dir: string, name: string, pair: KeyPair): CertificateFile {
  const path = join(dir, `${name}.pem`);
  writeWhole(join(dir, `${name}.key`), pair.key, 0o600);
  writeWhole(path, pair.cert, 0o644);
  return describe(path, pair);
}

/** A reader finds the old content or the new one. */
function writeWhole(path: string, text: string, mode: number): void {
  const temporary = `${path}.tmp`;
  rmSync(temporary, { force: true });
  writeFileSync(temporary, text, { mode, flag: "wx" });
  renameSync(temporary, path);
}

function describe(path: string, { cert }: KeyPair): CertificateFile {
  return { path, expires: new Date(new X509Certificate(cert).validTo) };
}
