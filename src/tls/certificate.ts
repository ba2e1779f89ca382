/** Creates X.509 certificates: of a CA (certificate authority), and those that it signs. */

import {
  createHash,
  createPrivateKey,
  generateKeyPairSync,
  type KeyObject,
  randomBytes,
  sign,
  X509Certificate,
} from "node:crypto";
import { isIP } from "node:net";
import { BalsaError } from "../model/errors.ts";
import { bits, integer, object, octets, sequence, set, tagged, time, yes } from "./der.ts";

/** A certificate and its private key, as PEM text. */
export interface KeyPair {
  readonly cert: string;
  readonly key: string;
}

export interface CertificateRequest {
  /** Common name, for people. */
  readonly name: string;
  /** Host names and addresses at which others reach its owner. */
  readonly hosts: readonly string[];
  /** URI that says what its owner may do (identity.ts). */
  readonly role: string;
  /** Whether it is for accepting connections too. */
  readonly isServer: boolean;
  readonly days: number;
}

const DAY_MS = 86_400_000;
/** Certificates begin so much earlier: clocks differ. */
const SKEW_MS = 3_600_000;

const ECDSA_SHA256 = sequence(object("1.2.840.10045.4.3.2"));
const COMMON_NAME = object("2.5.4.3");
const [BASIC_CONSTRAINTS, KEY_USAGE, EXTENDED_KEY_USAGE] = ["2.5.29.19", "2.5.29.15", "2.5.29.37"];
const [SUBJECT_KEY_ID, AUTHORITY_KEY_ID, ALTERNATIVE_NAMES] = [
  "2.5.29.14",
  "2.5.29.35",
  "2.5.29.17",
];
const SERVER_AUTH = object("1.3.6.1.5.5.7.3.1");
const CLIENT_AUTH = object("1.3.6.1.5.5.7.3.2");
const [MAY_SIGN_CERTIFICATES, MAY_SIGN_DATA] = [Buffer.from([1, 0x06]), Buffer.from([7, 0x80])];

export function createAuthority(name: string, days: number): KeyPair {
  const { publicKey, privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  return certificate({
    subject: { name, publicKey, privateKey },
    issuer: { name, publicKey, privateKey },
    expiresMs: Date.now() + days * DAY_MS,
    extensions: [
      extension(BASIC_CONSTRAINTS, sequence(yes(), integer(Buffer.from([0]))), true),
      extension(KEY_USAGE, tagged(0x03, MAY_SIGN_CERTIFICATES), true),
    ],
  });
}

/** It does not outlast the CA. @throws BalsaError INVALID_ARGUMENT unless `createAuthority` has made the CA. */
export function issueCertificate(authority: KeyPair, request: CertificateRequest): KeyPair {
  const ca = new X509Certificate(authority.cert);
  const issuer = {
    name: ca.subject.replace(/^CN=/, ""),
    publicKey: ca.publicKey,
    privateKey: createPrivateKey(authority.key),
  };
  const { name, hosts, role, isServer, days } = request;
  const subject = { name, ...generateKeyPairSync("ec", { namedCurve: "P-256" }) };
  const names = [...hosts.map(alternativeName), tagged(0x86, Buffer.from(role))];
  const issued = certificate({
    subject,
    issuer,
    expiresMs: Math.min(Date.now() + days * DAY_MS, Date.parse(ca.validTo)),
    extensions: [
      extension(BASIC_CONSTRAINTS, sequence(), true),
      extension(KEY_USAGE, tagged(0x03, MAY_SIGN_DATA), true),
      extension(EXTENDED_KEY_USAGE, sequence(...(isServer ? [SERVER_AUTH] : []), CLIENT_AUTH)),
      extension(ALTERNATIVE_NAMES, sequence(...names)),
    ],
  });
  const check = new X509Certificate(issued.cert);
  if (!check.checkIssued(ca) || !check.verify(ca.publicKey)) {
    throw new BalsaError(
      "INVALID_ARGUMENT",
      "the CA's key does not fit its certificate, or balsa cert has not made it",
    );
  }
  return issued;
}

interface Party {
  readonly name: string;
  readonly publicKey: KeyObject;
  readonly privateKey: KeyObject;
}

interface Content {
  readonly subject: Party;
  readonly issuer: Party;
  readonly expiresMs: number;
  readonly extensions: readonly Buffer[];
}

/** RFC 5280, section 4.1. */
function certificate({ subject, issuer, expiresMs, extensions }: Content): KeyPair {
  const spki = subject.publicKey.export({ type: "spki", format: "der" });
  const content = sequence(
    tagged(0xa0, integer(Buffer.from([2]))),
    integer(Buffer.concat([Buffer.from([1]), randomBytes(15)])),
    ECDSA_SHA256,
    distinguishedName(issuer.name),
    sequence(time(Date.now() - SKEW_MS), time(expiresMs)),
    distinguishedName(subject.name),
    spki,
    tagged(
      0xa3,
      sequence(
        ...extensions,
        extension(SUBJECT_KEY_ID, octets(keyId(subject.publicKey))),
        extension(AUTHORITY_KEY_ID, sequence(tagged(0x80, keyId(issuer.publicKey)))),
      ),
    ),
  );
  const signature = sign("sha256", content, issuer.privateKey);
  const der = sequence(content, ECDSA_SHA256, bits(signature));
  const lines = der.toString("base64").match(/.{1,64}/g) ?? [];
  return {
    cert: `-----BEGIN CERTIFICATE-----\n${lines.join("\n")}\n-----END CERTIFICATE-----\n`,
    key: subject.privateKey.export({ type: "pkcs8", format: "pem" }).toString(),
  };
}

function distinguishedName(name: string): Buffer {
  return sequence(set(sequence(COMMON_NAME, tagged(0x0c, Buffer.from(name)))));
}

function extension(id: string, value: Buffer, isCritical = false): Buffer {
  return sequence(object(id), ...(isCritical ? [yes()] : []), octets(value));
}

function keyId(key: KeyObject): Buffer {
  return createHash("sha1")
    .update(key.export({ type: "spki", format: "der" }))
    .digest();
}

function alternativeName(host: string): Buffer {
  return isIP(host) === 0 ? tagged(0x82, Buffer.from(host)) : tagged(0x87, addressBytes(host));
}

function addressBytes(address: string): Buffer {
  if (isIP(address) === 4) return Buffer.from(address.split(".").map(Number));
  // URL writes every form of an IPv6 address in the same way, in hexadecimal.
  const [head = "", tail = ""] = new URL(`http://[${address}]`).hostname.slice(1, -1).split("::");
  const [first, last] = [head, tail].map((part) => part.split(":").filter((group) => group !== ""));
  const given = [first ?? [], last ?? []] as const;
  const zeros = new Array<string>(8 - given[0].length - given[1].length).fill("0");
  const groups = [...given[0], ...zeros, ...given[1]].map((group) => group.padStart(4, "0"));
  return Buffer.from(groups.join(""), "hex");
}
