/** TLS of a node: encrypts the connections that it accepts, and reloads changed certificates. */

import { X509Certificate } from "node:crypto";
import type { Socket } from "node:net";
import { createServer, type SecureContext, type Server, type TLSSocket } from "node:tls";
import { type Problem, problem } from "../model/problems.ts";
import type { Logger } from "../ports/environment.ts";
import { messageOf } from "../std/error-message.ts";
import { TlsCredentials, type TlsOptions } from "../tls/credentials.ts";
import { roleOf } from "../tls/identity.ts";
import { remoteOf } from "./access/strangers.ts";
import { ConnectionLog } from "./connection-log.ts";

export interface NodeTlsOptions {
  readonly id: number;
  readonly files: TlsOptions;
  /** Name or IP address at which others reach this node. Absent: the certificate is not checked for it. */
  readonly host?: string;
  /** Connections without TLS are accepted too, and opened to nodes that do not use it: while a cluster moves to TLS. */
  readonly allowsPlain: boolean;
  readonly logger: Logger;
}

/** Time between two checks of the files. */
const RELOAD_MS = 2_000;
const HANDSHAKE_MS_MAX = 10_000;
const DAY_MS = 86_400_000;
const WARN_BEFORE_DAYS = 14;

export class NodeTls {
  readonly allowsPlain: boolean;
  readonly credentials: TlsCredentials;
  /** Addresses of nodes that do not use TLS, as the last connection showed. */
  readonly plainNodes = new Set<string>();
  readonly #id: number;
  readonly #host: string;
  readonly #logger: Logger;
  readonly #server: Server;
  /** By the client's address and port: a TLS socket does not show the one below it. */
  readonly #handshakes = new Map<string, (secure: TLSSocket) => void>();
  /** Connections whose other end has a certificate. */
  readonly #certified = new Map<TLSSocket, X509Certificate>();
  readonly #checkedPerCall = new WeakSet<Socket>();
  /** The current certificates, which the server uses. */
  #served: SecureContext;
  /** Days that were left when the expiry was logged last; null: it was not. */
  #warnedDays: number | null = null;
  #reloadError: string | null = null;

  /** @throws BalsaError INVALID_ARGUMENT if the files cannot be used, or are another node's */
  constructor({ id, files, host, allowsPlain, logger }: NodeTlsOptions) {
    this.#id = id;
    this.#host = host ?? "";
    this.allowsPlain = allowsPlain;
    this.#logger = logger;
    this.credentials = new TlsCredentials(files, { node: id, host });
    this.#served = this.credentials.context;
    this.#server = createServer({
      ...this.credentials.contextOptions,
      // A client may come without a certificate; identity.ts decides.
      requestCert: true,
      rejectUnauthorized: false,
      // In order of preference. Clients of HTTP such as Prometheus offer both, and gRPC only h2, where no other is served.
      ALPNProtocols: ["http/1.1", "h2"],
      handshakeTimeout: HANDSHAKE_MS_MAX,
    });
    this.#server.on("secureConnection", (secure) => {
      const accepted = this.#handshakes.get(remoteOf(secure));
      if (accepted === undefined) secure.destroy();
      else accepted(secure);
    });
    const log = new ConnectionLog(logger);
    this.#server.on("tlsClientError", (error: NodeJS.ErrnoException) => {
      // The listener reports clients that disconnect.
      if (error.code === "ECONNRESET") return;
      log.write("info", { error: error.message }, `a TLS handshake failed: ${error.code}`);
    });
    this.#warnOfExpiry();
    setInterval(() => this.#reload(), RELOAD_MS).unref();
  }

  problems(): Problem[] {
    const { timeFault, hostFault, expiresMs } = this.credentials;
    const id = this.#id;
    const subject = `the certificate of node ${id}`;
    const copy = `copy node-${id}.pem and node-${id}.key over the node's files`;
    const renew = `run balsa cert --renew, and ${copy}`;
    const problems: Problem[] = [];
    if (timeFault !== null) {
      const fix = `check the node's clock; ${renew}`;
      problems.push(problem("CERTIFICATE_INVALID", `${subject} ${timeFault}`, fix));
    } else if (expiresMs - Date.now() <= WARN_BEFORE_DAYS * DAY_MS) {
      const message = `${subject} or its CA expires at ${new Date(expiresMs).toISOString()}`;
      problems.push(problem("CERTIFICATE_EXPIRING", message, renew));
    }
    if (hostFault !== null) {
      const fix = `run balsa cert --replace --nodes ${id}=${this.#host}, and ${copy}`;
      problems.push(problem("CERTIFICATE_WRONG_HOST", `${subject} ${hostFault}`, fix));
    }
    if (this.#reloadError !== null) {
      const message = `node ${id} keeps its former certificates: ${this.#reloadError}`;
      problems.push(problem("CERTIFICATE_NOT_LOADED", message, `before a restart, ${copy}`));
    }
    return problems;
  }

  /** Completes the handshake on a connection whose first bytes are unread. */
  accept(socket: Socket, accepted: (secure: TLSSocket) => void): void {
    const remote = remoteOf(socket);
    const context = this.#served;
    this.#handshakes.set(remote, (secure) => {
      this.#handshakes.delete(remote);
      if (this.track(secure, context)) accepted(secure);
    });
    socket.once("close", () => this.#handshakes.delete(remote));
    this.#server.emit("connection", socket);
  }

  /** For a connection to a node at this address; null: without TLS. */
  credentialsFor(address: string): TlsCredentials | null {
    return this.allowsPlain && this.plainNodes.has(address) ? null : this.credentials;
  }

  /**
   * Closes this connection when the CA of its other end is removed.
   *
   * @param context with which its handshake began
   * @returns false if that has happened during the handshake
   */
  track(secure: TLSSocket, context: SecureContext): boolean {
    // On an outgoing connection, `getPeerX509Certificate` works only once, and `identityOf` needs it.
    const raw: Buffer | undefined = secure.getPeerCertificate()?.raw;
    if (raw === undefined) return true;
    const certificate = new X509Certificate(raw);
    if (context !== this.credentials.context && !this.credentials.trusts(certificate)) {
      secure.destroy();
      return false;
    }
    this.#certified.set(secure, certificate);
    secure.once("close", () => this.#certified.delete(secure));
    return true;
  }

  /**
   * Exempts a gRPC connection from `closeNode`, because it may carry the answer to the removal of the node that relays it.
   * Access control refuses its further calls, and closes it later.
   */
  checksEachCall(socket: Socket): void {
    this.#checkedPerCall.add(socket);
  }

  /** Closes the other connections, in both directions, whose other end has the certificate of this node id. */
  closeNode(id: number): void {
    for (const [secure, { subjectAltName }] of this.#certified) {
      if (this.#checkedPerCall.has(secure)) continue;
      const role = roleOf(subjectAltName);
      if (role.kind === "node" && role.id === id) secure.destroy();
    }
  }

  /** One whose certificate comes from an intermediate CA is closed too, and checked when it connects again. */
  #closeUntrusted(): void {
    for (const [secure, certificate] of this.#certified) {
      if (!this.credentials.trusts(certificate)) secure.destroy();
    }
  }

  #reload(): void {
    try {
      // The credentials are reloaded for outgoing connections too.
      this.credentials.reload();
      if (this.credentials.context !== this.#served) {
        this.#served = this.credentials.context;
        this.#server.setSecureContext(this.credentials.contextOptions);
        this.#closeUntrusted();
        this.#warnedDays = null;
        const expires = new Date(this.credentials.expiresMs).toISOString();
        this.#logger.info({ expires }, "loaded the changed certificates");
      }
      this.#reloadError = null;
    } catch (error) {
      const message = messageOf(error);
      if (message !== this.#reloadError) {
        this.#logger.warn(
          { error: message },
          "cannot load the changed certificates; the former ones stay in use",
        );
      }
      this.#reloadError = message;
    }
    this.#warnOfExpiry();
  }

  /** Warns once a day before a certificate expires. */
  #warnOfExpiry(): void {
    const days = Math.ceil((this.credentials.expiresMs - Date.now()) / DAY_MS);
    if (days > WARN_BEFORE_DAYS || days === this.#warnedDays) return;
    this.#warnedDays = days;
    const expires = new Date(this.credentials.expiresMs).toISOString();
    const renew = "renew it with balsa cert --renew and replace the file; no restart is needed";
    const facts = { expires, certificate: "of this node or its CA" };
    if (days > 0) this.#logger.warn(facts, `a certificate expires soon: ${renew}`);
    else this.#logger.error(facts, `a certificate has expired, so others refuse it: ${renew}`);
  }
}
