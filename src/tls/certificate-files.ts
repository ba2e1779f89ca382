/**
 * Reads and writes the files of `balsa cert`: a CA, and the node and client certificates that it
 * signs.
 */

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
import { certificatesIn, type OwnTlsOptions } from "./credentials.ts";
import { clientRole, hostsOf, nodeRole, roleOf } from "./identity.ts";

export interface CertificateOrder {
  /** The output directory, which is created if necessary. */
  readonly dir: string;
  /** Host names and IP addresses, by node id. */
  readonly nodes: ReadonlyMap<number, readonly string[]>;
  readonly clients: readonly string[];
  readonly days: number;
}

/** Returns the paths of the TLS files in `dir` for a name such as `node-1` or `client-app`. */
export function certificateOf(dir: string, name: string): OwnTlsOptions {
  const [ca, cert, key] = ["ca.pem", `${name}.pem`, `${name}.key`].map((file) => join(dir, file));
  return { ca, cert, key } as OwnTlsOptions;
}

export interface CertificateFile {
  /** The path of the certificate. Its key is stored next to it, with the extension `.key`. */
  readonly path: string;
  readonly expires: Date;
}

const CA_DAYS = 3_650;
/** Included in every node certificate, so that local clients can connect. */
const LOOPBACK = ["localhost", "127.0.0.1", "::1"];

/**
 * Issues `node-ID.pem` and `client-NAME.pem`, overwriting existing files. Creates `ca.pem` first if
 * it does not exist.
 *
 * @returns the CA, node and client certificates, in that order
 * @throws BalsaError INVALID_ARGUMENT if the CA certificate or its key is missing, or they do not
 *   match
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
 * Lists the nodes and clients that have a certificate in `dir`. Loopback addresses are omitted from
 * the hosts.
 *
 * @throws BalsaError INVALID_ARGUMENT if a file name does not match its certificate, or another CA
 *   issued the certificate
 */
export function readCertificates(dir: string): Pick<CertificateOrder, "nodes" | "clients"> {
  const nodes = new Map<number, readonly string[]>();
  const clients: string[] = [];
  const names = existsSync(dir) ? readdirSync(dir).sort() : [];
  const authorities = names.includes("ca.pem")
    ? certificatesIn(readFileSync(join(dir, "ca.pem"), "utf8"))
    : null;
  for (const name of names.filter((one) => /^(node|client)-.*\.pem$/.test(one))) {
    const path = join(dir, name);
    const certificate = parseCertificate(path);
    if (authorities?.some(({ publicKey }) => certificate.verify(publicKey)) === false) {
      const message = `${path} was not issued by the CA in ${dir}: move it out of that directory`;
      throw new BalsaError("INVALID_ARGUMENT", message);
    }
    const role = roleOf(certificate.subjectAltName);
    if (role.kind === "node" && role.id !== null && name === `node-${role.id}.pem`) {
      nodes.set(
        role.id,
        hostsOf(certificate).filter((host) => !LOOPBACK.includes(host)),
      );
    } else if (role.kind === "client" && role.name !== null && name === `client-${role.name}.pem`) {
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
    const [present, missing] = existsSync(cert) ? [cert, key] : [key, cert];
    const message = `${present} exists without ${missing}: copy the missing file there, or create a new CA in another directory`;
    throw new BalsaError("INVALID_ARGUMENT", message);
  }
  return null;
}

function writePair(dir: string, name: string, pair: KeyPair): CertificateFile {
  const path = join(dir, `${name}.pem`);
  writeAtomically(join(dir, `${name}.key`), pair.key, 0o600);
  writeAtomically(path, pair.cert, 0o644);
  return describe(path, pair);
}

/** Replaces a file atomically, so that readers never see partial content. */
function writeAtomically(path: string, text: string, mode: number): void {
  const temporary = `${path}.tmp`;
  rmSync(temporary, { force: true });
  writeFileSync(temporary, text, { mode, flag: "wx" });
  renameSync(temporary, path);
}

function describe(path: string, { cert }: KeyPair): CertificateFile {
  return { path, expires: new Date(new X509Certificate(cert).validTo) };
}

/** Returns the command-line flags for the certificate `name` in `dir`. */
export function tlsFlags(dir: string, name: string): string[] {
  const { ca, cert, key } = certificateOf(dir, name);
  return ["--tls-ca", ca, "--tls-cert", cert, "--tls-key", key];
}
