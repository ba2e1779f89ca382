/** The certificate, key and CA of one end of TLS connections, read again when the files change. */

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

/** Each is the path of a file, or PEM text. */
export interface TlsOptions {
  /** Certificates of the CAs whose certificates are accepted. */
  readonly ca: string;
  /** The own certificate. Nodes need one. */
  readonly cert?: string | undefined;
  /** Its private key. */
  readonly key?: string | undefined;
}

/** With a certificate of its own. */
export type OwnTlsOptions = { readonly [name in keyof TlsOptions]-?: string };

interface Pem {
  readonly ca: string;
  readonly cert?: string;
  readonly key?: string;
}

const IS_PEM = /-----BEGIN /;
/** Not like a path: a damaged or encoded key, a token, or the rest of a URL. */
const MAYBE_SECRET = /BEGIN|[\n=]|:.*@|[A-Za-z0-9+/]{60}|balsa_[\w-]{20}/;
const CERTIFICATES = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g;

/** What a channel to a node needs. */
export type ChannelTls = Pick<TlsCredentials, "token" | "context" | "reload">;

export class TlsCredentials {
  readonly #options: TlsOptions;
  readonly #node: number | null;
  readonly #host: string | null;
  #pem: Pem;
  #context: SecureContext;
  readonly #token: string | null;

  /**
   * @param owner `node`: id of the node that they belong to, whose certificate other nodes must accept; `host`: the
   * name or address at which others reach that node
   * @throws BalsaError INVALID_ARGUMENT that names the file and the problem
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

  /** Sent with each call of a client; null: none. Not a field, which `console.log` would show. */
  get token(): string | null {
    return this.#token;
  }

  #contextOf(pem: Pem): SecureContext {
    const context = contextOf(this.#options, pem);
    if (this.#node !== null) checkNode(this.#options, pem, this.#node);
    return context;
  }

  /** The same certificate with another token. Both objects share the files that were read. */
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

  /** Whether one of the current CAs has signed this certificate itself. */
  trusts(certificate: X509Certificate): boolean {
    return isSigned(certificate, [], certificatesIn(this.#pem.ca));
  }

  /** For new connections. */
  get context(): SecureContext {
    return this.#context;
  }

  /** The same for a server, which makes its own context. */
  get contextOptions(): SecureContextOptions {
    return { ...this.#pem, minVersion: "TLSv1.3" };
  }

  /** When the first certificate expires, of the own one and its CA's. */
  get expiresMs(): number {
    return validityOf(this.#pem).toMs;
  }

  /** Why others refuse the own certificate at this time; empty: they do not. */
  get timeFault(): string {
    return timeFault(this.#pem);
  }

  /** Why clients refuse the own certificate at the node's address; empty: they do not. */
  get hostFault(): string {
    return hostFault(this.#pem, this.#host);
  }

  /**
   * Reads the files again; makes a new context if they have changed. While they are replaced they may not fit together: then
   * the former ones stay in use. A node also keeps them if the new ones would lock clients out.
   *
   * @throws BalsaError INVALID_ARGUMENT
   */
  reload(): void {
    const pem = readPem(this.#options);
    const { ca, cert, key } = this.#pem;
    if (pem.ca === ca && pem.cert === cert && pem.key === key) return;
    const context = this.#contextOf(pem);
    const faults = (one: Pem) => [timeFault(one), hostFault(one, this.#host)];
    const before = faults(this.#pem);
    const added = faults(pem).find((fault, at) => fault !== "" && before[at] === "");
    if (this.#node !== null && added !== undefined) {
      throw invalid(`${nameOf(this.#options.cert ?? "")} ${added}`);
    }
    this.#context = context;
    this.#pem = pem;
  }
}

/** The period in which the own certificates and their CA are all valid. */
function validityOf({ ca, cert = "" }: Pem): { readonly fromMs: number; readonly toMs: number } {
  const own = certificatesIn(cert);
  const [first, ...others] = own;
  // While a CA is replaced, the file has several. Only those that have signed the own certificate count.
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

function timeFault(pem: Pem): string {
  const { fromMs, toMs } = validityOf(pem);
  const nowMs = Date.now();
  if (nowMs > toMs) return `or its CA expired at ${new Date(toMs).toISOString()}`;
  return nowMs < fromMs ? `or its CA is not valid before ${new Date(fromMs).toISOString()}` : "";
}

function hostFault({ cert = "" }: Pem, host: string | null): string {
  const [own] = certificatesIn(cert);
  if (own === undefined || host === null) return "";
  // The same check as a client's.
  if (checkServerIdentity(host, own.toLegacyObject()) === undefined) return "";
  return `is for ${hostsOf(own).join(", ")}, not for ${host}, where others reach the node`;
}

function readPem({ ca, cert, key }: TlsOptions): Pem {
  if ((cert === undefined) !== (key === undefined)) {
    throw invalid(
      "a certificate and its key are needed together: tls.cert and tls.key, or --tls-cert and --tls-key",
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
    throw invalid(`a TLS option ${what}; it is not shown, because it may be a secret`);
  }
}

function contextOf(options: TlsOptions, pem: Pem): SecureContext {
  const check = (what: string, source: string, parse: () => unknown) => {
    try {
      parse();
    } catch (error) {
      throw invalid(`${nameOf(source)} is not a ${what} in PEM format`, error);
    }
  };
  const { ca, cert, key } = pem;
  check("certificate", options.ca, () => new X509Certificate(ca));
  if (cert !== undefined && key !== undefined) {
    check("certificate", options.cert ?? "", () => new X509Certificate(cert));
    check("private key", options.key ?? "", () => createPrivateKey(key));
    if (!new X509Certificate(cert).checkPrivateKey(createPrivateKey(key))) {
      throw invalid(`${nameOf(options.key ?? "")} is not the key of ${nameOf(options.cert ?? "")}`);
    }
  }
  return createSecureContext({ ...pem, minVersion: "TLSv1.3" });
}

/** @throws BalsaError INVALID_ARGUMENT if the other nodes would refuse the certificate */
function checkNode(options: TlsOptions, { ca, cert = "" }: Pem, id: number): void {
  const [own, ...others] = certificatesIn(cert);
  const role = roleOf(own?.subjectAltName);
  const problem =
    own === undefined || role.kind !== "node"
      ? "the certificate in --tls-cert is not a node's; nodes need one"
      : mismatchOf(role, id);
  if (problem !== "") throw invalid(`${problem}: make one with balsa cert --nodes`);
  if (own === undefined || isSigned(own, others, certificatesIn(ca))) return;
  const [file, authority] = [nameOf(options.cert ?? ""), nameOf(options.ca)];
  throw invalid(
    `the CA in ${authority} (--tls-ca) has not signed ${file} (--tls-cert), so other nodes would refuse it: ` +
      "use the files of one balsa cert directory",
  );
}

/** `others`: intermediate certificates, each signed by the next. */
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

function certificatesIn(pem: string): X509Certificate[] {
  return (pem.match(CERTIFICATES) ?? []).map((one) => new X509Certificate(one));
}

function nameOf(source: string): string {
  return IS_PEM.test(source) ? "the given text" : source;
}

function invalid(message: string, cause?: unknown): BalsaError {
  return new BalsaError("INVALID_ARGUMENT", message, { facts: { option: "tls" }, cause });
}
