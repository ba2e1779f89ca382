/**
 * Creates the X.509 certificate of a certificate authority (CA), and the certificates that the CA
 * signs.
 * Import this file lazily: the X.509 library is slow to load and needs a polyfill of the global
 * `Reflect`.
 */

import "reflect-metadata";
import {
  createHash,
  createPrivateKey,
  generateKeyPairSync,
  type KeyObject,
  webcrypto,
  X509Certificate,
} from "node:crypto";
import { isIP } from "node:net";
import * as x509 from "@peculiar/x509";
import { BalsaError } from "../model/errors.ts";
import { certificatesIn } from "./credentials.ts";

/** A certificate and its private key, as PEM text. */
export interface KeyPair {
  readonly cert: string;
  readonly key: string;
}

export interface CertificateRequest {
  /** The common name, which is only informational. */
  readonly name: string;
  /** Host names and IP addresses for which the certificate is valid. */
  readonly hosts: readonly string[];
  /** The URI that identifies the owner as a node or a client (see identity.ts). */
  readonly role: string;
  /** Whether the certificate is also valid for accepting connections. */
  readonly isServer: boolean;
  readonly days: number;
}

const DAY_MS = 86_400_000;
/** Certificates are backdated by this much to allow for clock skew. */
const SKEW_MS = 3_600_000;
const CURVE = "P-256";

/** Creates a self-signed CA certificate and its key. */
export function createAuthority(name: string, days: number): Promise<KeyPair> {
  const authority = createParty(name);
  const { keyCertSign, cRLSign } = x509.KeyUsageFlags;
  return sign(authority, authority, Date.now() + days * DAY_MS, [
    new x509.BasicConstraintsExtension(true, 0, true),
    new x509.KeyUsagesExtension(keyCertSign | cRLSign, true),
  ]);
}

/**
 * Issues a certificate for a node or a client. The certificate expires no later than the CA.
 *
 * @throws BalsaError INVALID_ARGUMENT if the CA was not created by `createAuthority`, or its key
 *   does not match
 */
export async function issueCertificate(
  authority: KeyPair,
  { name, hosts, role, isServer, days }: CertificateRequest,
): Promise<KeyPair> {
  const privateKey = createPrivateKey(authority.key);
  // While a CA is being replaced, the file has both.
  const ca = certificatesIn(authority.cert).find((one) => one.checkPrivateKey(privateKey));
  const isSupported = privateKey.asymmetricKeyDetails?.namedCurve === "prime256v1";
  if (ca === undefined || !isSupported) throw unusableAuthority();
  const issuer = { name: ca.subject.replace(/^CN=/, ""), publicKey: ca.publicKey, privateKey };
  const { serverAuth, clientAuth } = x509.ExtendedKeyUsage;
  const expiresMs = Math.min(Date.now() + days * DAY_MS, Date.parse(ca.validTo));
  const issued = await sign(createParty(name), issuer, expiresMs, [
    new x509.BasicConstraintsExtension(false, undefined, true),
    new x509.KeyUsagesExtension(x509.KeyUsageFlags.digitalSignature, true),
    new x509.ExtendedKeyUsageExtension(isServer ? [serverAuth, clientAuth] : [clientAuth]),
    new x509.SubjectAlternativeNameExtension([
      ...hosts.map(alternativeName),
      { type: "url", value: role },
    ]),
  ]);
  if (!new X509Certificate(issued.cert).checkIssued(ca)) throw unusableAuthority();
  return issued;
}

function unusableAuthority(): BalsaError {
  const message =
    "the CA key does not match its certificate, or the CA was not created by balsa cert";
  return new BalsaError("INVALID_ARGUMENT", message);
}

/** The subject or the issuer of a certificate. */
interface Party {
  readonly name: string;
  readonly publicKey: KeyObject;
  readonly privateKey: KeyObject;
}

function createParty(name: string): Party {
  return { name, ...generateKeyPairSync("ec", { namedCurve: CURVE }) };
}

async function sign(
  subject: Party,
  issuer: Party,
  expiresMs: number,
  extensions: readonly x509.Extension[],
): Promise<KeyPair> {
  const pkcs8 = issuer.privateKey.export({ type: "pkcs8", format: "der" });
  const algorithm = { name: "ECDSA", namedCurve: CURVE };
  const certificate = await x509.X509CertificateGenerator.create({
    subject: new x509.Name([{ CN: [{ utf8String: subject.name }] }]),
    issuer: new x509.Name([{ CN: [{ utf8String: issuer.name }] }]),
    notBefore: new Date(Date.now() - SKEW_MS),
    // RFC 5280 forbids fractional seconds.
    notAfter: new Date(expiresMs - (expiresMs % 1_000)),
    publicKey: publicKeyOf(subject),
    signingKey: await webcrypto.subtle.importKey("pkcs8", pkcs8, algorithm, false, ["sign"]),
    extensions: [
      ...extensions,
      new x509.SubjectKeyIdentifierExtension(keyIdOf(subject)),
      new x509.AuthorityKeyIdentifierExtension(keyIdOf(issuer)),
    ],
  });
  return {
    cert: `${certificate.toString("pem")}\n`,
    key: subject.privateKey.export({ type: "pkcs8", format: "pem" }).toString(),
  };
}

function publicKeyOf({ publicKey }: Party): Buffer {
  return publicKey.export({ type: "spki", format: "der" });
}

/**
 * Computes the key identifier. The library's default differs, and would not match the identifier in
 * existing CAs.
 */
function keyIdOf(party: Party): string {
  return createHash("sha1").update(publicKeyOf(party)).digest("hex");
}

function alternativeName(host: string): x509.JsonGeneralName {
  if (isIP(host) !== 6) return { type: isIP(host) === 4 ? "ip" : "dns", value: host };
  // URL converts forms such as ::ffff:10.0.0.1 to plain hexadecimal, which the library requires.
  return { type: "ip", value: new URL(`http://[${host}]`).hostname.slice(1, -1) };
}
