/**
 * Loads and validates the certificate, key and CA for TLS connections, and reloads them when the
 * files change.
 */

import { createPrivateKey, X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import {
  checkServerIdentity,
  createSecureContext,
  type SecureContext,
  type SecureContextOptions,
} from "node:tls";
import { BalsaError } from "../model/errors.ts";
import { messageOf } from "../std/error-message.ts";
import { hostsOf, mismatchOf, roleOf } from "./identity.ts";

/** TLS settings. Each value is either a file path or PEM text. */
export interface TlsOptions {
  /** The certificates of the trusted CAs. */
  readonly ca: string;
  /** The certificate to present to the peer. Required for nodes. */
  readonly cert?: string | undefined;
  /** The private key of `cert`. */
  readonly key?: string | undefined;
}

/** TLS settings that include a certificate and its key. */
export type OwnTlsOptions = { readonly [name in keyof TlsOptions]-?: string };

interface Pem {
  readonly ca: string;
  readonly cert?: string;
  readonly key?: string;
}

const IS_PEM = /-----BEGIN /;
/**
 * Matches values that look like a secret rather than a path: a corrupt or encoded key, a token, or
 * part of a URL.
 */
const MAYBE_SECRET = /BEGIN|[\n=]|:.*@|[A-Za-z0-9+/]{60}|balsa_[\w-]{20}/;
const CERTIFICATES = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g;

/** The credentials needed to open a channel to a node. */
export type ChannelTls = Pick<TlsCredentials, "token" | "context" | "reload">;

export class TlsCredentials {
  readonly #options: TlsOptions;
  readonly #node: number | null;
  readonly #host: string | null;
  #pem: Pem;
  #context: SecureContext;
  readonly #token: string | null;

  /**
   * @param owner for a node, its id (`node`) and advertised `host`, which the certificate is
   *   checked against; for a client, its API `token`
   * @throws BalsaError INVALID_ARGUMENT, naming the file and the problem
   */
  constructor(
    options: TlsOptions,
    owner: {
      readonly node?: number;
      readonly host?: string | undefined;
      readonly token?: string | undefined;
    } = {},
  ) {
    this.#options = options;
    this.#node = owner.node ?? null;
    this.#host = owner.host ?? null;
    this.#token = owner.token ?? null;
    this.#pem = readPem(options);
    this.#context = this.#contextOf(this.#pem);
  }

  /**
   * The API token sent with each call, if any. This is a getter so that `console.log` does not
   * print it.
   */
  get token(): string | null {
    return this.#token;
  }

  #contextOf(pem: Pem): SecureContext {
    const context = contextOf(this.#options, pem);
    if (this.#node !== null) checkNode(this.#options, pem, this.#node);
    return context;
  }

  /** Returns credentials that use a different token but share this object's loaded files. */
  withToken(token: string | null): ChannelTls {
    const own = this;
    return {
      token,
      reload: () => own.reload(),
      get context() {
        return own.context;
      },
    };
  }

  /** Whether the certificate is signed directly by one of the currently trusted CAs. */
  trusts(certificate: X509Certificate): boolean {
    return isSigned(certificate, [], certificatesIn(this.#pem.ca));
  }

  /** The certificates of the trusted CAs, as PEM text. */
  get authorities(): string {
    return certificatesIn(this.#pem.ca).join("");
  }

  /** The secure context for new connections. */
  get context(): SecureContext {
    return this.#context;
  }

  /** The context options for a server, which creates its own secure context. */
  get contextOptions(): SecureContextOptions {
    return { ...this.#pem, minVersion: "TLSv1.3" };
  }

  /** When the certificate or its CA expires, whichever comes first. */
  get expiresMs(): number {
    return validityOf(this.#pem).toMs;
  }

  /** The host names and IP addresses of the certificate. */
  get hosts(): string[] {
    return certificatesIn(this.#pem.cert).slice(0, 1).flatMap(hostsOf);
  }

  /** Why the certificate is not currently valid, or null if it is. */
  get timeFault(): string | null {
    return timeFault(this.#pem);
  }

  /** Why the certificate does not match the node's advertised host, or null if it does. */
  get hostFault(): string | null {
    return hostFault(this.#pem, this.#host);
  }

  /**
   * Reloads the files, and creates a new context if they have changed.
   * The previous credentials stay in use if the files do not match each other, which can happen
   * while they are being replaced. A node also keeps its previous credentials if clients would
   * reject the new ones.
   *
   * @throws BalsaError INVALID_ARGUMENT if the new files are rejected
   */
  reload(): void {
    const pem = readPem(this.#options);
    const { ca, cert, key } = this.#pem;
    if (pem.ca === ca && pem.cert === cert && pem.key === key) return;
    const context = this.#contextOf(pem);
    const faults = (one: Pem) => [timeFault(one), hostFault(one, this.#host)];
    const before = faults(this.#pem);
    const added = faults(pem).find((fault, at) => fault !== null && before[at] === null);
    if (this.#node !== null && added !== undefined) {
      throw invalid(`${nameOf(this.#options.cert)} ${added}`);
    }
    this.#context = context;
    this.#pem = pem;
  }
}

/** Returns the period during which both the certificate chain and its CA are valid. */
function validityOf({ ca, cert }: Pem): { readonly fromMs: number; readonly toMs: number } {
  const own = certificatesIn(cert);
  const [first, ...others] = own;
  // During a CA rotation, the file contains several CAs. Only those that signed our certificate are
  // relevant.
  const signers = certificatesIn(ca).filter(
    (one) => first === undefined || isSigned(first, others, [one]),
  );
  const starts = (list: X509Certificate[]) => list.map(({ validFrom }) => Date.parse(validFrom));
  const ends = (list: X509Certificate[]) => list.map(({ validTo }) => Date.parse(validTo));
  const authorities = signers.length > 0 ? signers : certificatesIn(ca);
  return {
    fromMs: Math.max(Math.min(...starts(authorities)), ...starts(own)),
    toMs: Math.min(Math.max(...ends(authorities)), ...ends(own)),
  };
}

function timeFault(pem: Pem): string | null {
  const { fromMs, toMs } = validityOf(pem);
  const nowMs = Date.now();
  if (nowMs > toMs) return `or its CA expired at ${new Date(toMs).toISOString()}`;
  return nowMs < fromMs ? `or its CA is not valid before ${new Date(fromMs).toISOString()}` : null;
}

function hostFault({ cert }: Pem, host: string | null): string | null {
  const [own] = certificatesIn(cert);
  if (own === undefined || host === null) return null;
  // This is the check that clients perform.
  if (checkServerIdentity(host, own.toLegacyObject()) === undefined) return null;
  return `is for ${hostsOf(own).join(", ")}, not for ${host}, the node's advertised host`;
}

function readPem({ ca, cert, key }: TlsOptions): Pem {
  if ((cert === undefined) !== (key === undefined)) {
    throw invalid(
      "a certificate and its key must be set together: tls.cert and tls.key, or --tls-cert and --tls-key",
    );
  }
  const own = cert === undefined || key === undefined ? {} : { cert: read(cert), key: read(key) };
  return { ca: read(ca), ...own };
}

function read(source: string): string {
  if (IS_PEM.test(source)) return source;
  try {
    return readFileSync(source, "utf8");
  } catch (error) {
    if (!MAYBE_SECRET.test(source)) {
      throw invalid(`cannot read the TLS file ${source}: ${messageOf(error)}`, error);
    }
    const what = 'is neither a readable file nor PEM text, which begins with "-----BEGIN "';
    throw invalid(`a TLS option ${what}; the value is hidden because it may be a secret`);
  }
}

function contextOf(options: TlsOptions, pem: Pem): SecureContext {
  const check = (what: string, source: string | undefined, parse: () => unknown) => {
    try {
      parse();
    } catch (error) {
      throw invalid(`${nameOf(source)} is not a ${what} in PEM format`, error);
    }
  };
  const { ca, cert, key } = pem;
  check("certificate", options.ca, () => new X509Certificate(ca));
  if (cert !== undefined && key !== undefined) {
    check("certificate", options.cert, () => new X509Certificate(cert));
    check("private key", options.key, () => createPrivateKey(key));
    if (!new X509Certificate(cert).checkPrivateKey(createPrivateKey(key))) {
      throw invalid(`${nameOf(options.key)} is not the key of ${nameOf(options.cert)}`);
    }
  }
  return createSecureContext({ ...pem, minVersion: "TLSv1.3" });
}

/**
 * Checks that the certificate belongs to this node and is signed by the CA.
 * @throws BalsaError INVALID_ARGUMENT if other nodes would reject the certificate
 */
function checkNode(options: TlsOptions, { ca, cert }: Pem, id: number): void {
  const [own, ...others] = certificatesIn(cert);
  const role = roleOf(own?.subjectAltName);
  const problem =
    own === undefined || role.kind !== "node"
      ? "the certificate in --tls-cert is not a node certificate"
      : mismatchOf(role, id);
  if (problem !== null) throw invalid(`${problem}: create one with balsa cert --nodes`);
  if (own === undefined || isSigned(own, others, certificatesIn(ca))) return;
  const [file, authority] = [nameOf(options.cert), nameOf(options.ca)];
  throw invalid(
    `the CA in ${authority} (--tls-ca) has not signed ${file} (--tls-cert), so other nodes would reject it: ` +
      "use files from the same balsa cert directory",
  );
}

/**
 * Whether a certificate chains to one of the CAs. `others` are the intermediates, each signed by
 * the next.
 */
function isSigned(
  one: X509Certificate,
  others: readonly X509Certificate[],
  authorities: readonly X509Certificate[],
): boolean {
  const isBy = (issuer: X509Certificate) => one.checkIssued(issuer) && one.verify(issuer.publicKey);
  if (authorities.some(isBy)) return true;
  const [next, ...rest] = others;
  return next !== undefined && isBy(next) && isSigned(next, rest, authorities);
}

export function certificatesIn(pem: string | undefined): X509Certificate[] {
  return (pem?.match(CERTIFICATES) ?? []).map((one) => new X509Certificate(one));
}

function nameOf(source: string | undefined): string {
  return source === undefined || IS_PEM.test(source) ? "the provided PEM text" : source;
}

function invalid(message: string, cause?: unknown): BalsaError {
  return new BalsaError("INVALID_ARGUMENT", message, { facts: { option: "tls" }, cause });
}
