/**
 * A node's TLS state. It encrypts incoming connections and reloads the certificates when they
 * change.
 */

import { X509Certificate } from "node:crypto";
import type { Socket } from "node:net";
import { createServer, type SecureContext, type Server, type TLSSocket } from "node:tls";
import { type Problem, problem } from "../model/problems.ts";
import type { Logger } from "../ports/environment.ts";
import { messageOf } from "../std/error-message.ts";
import { TlsCredentials, type TlsOptions } from "../tls/credentials.ts";
import { howToRenew } from "../tls/explain.ts";
import { roleOf } from "../tls/identity.ts";
import { remoteOf } from "./access/strangers.ts";
import { ConnectionLog } from "./connection-log.ts";

export interface NodeTlsOptions {
  readonly id: number;
  readonly files: TlsOptions;
  /**
   * The host name or IP address at which this node is reached. If absent, the certificate's host is
   * not checked.
   */
  readonly host?: string;
  /**
   * Whether to also accept plaintext connections and connect to nodes without TLS. Used while a
   * cluster migrates to TLS.
   */
  readonly allowsPlain: boolean;
  readonly logger: Logger;
}

/** Interval between checks for changed certificate files. */
const RELOAD_MS = 2_000;
const HANDSHAKE_MS_MAX = 10_000;
const DAY_MS = 86_400_000;
const WARN_BEFORE_DAYS = 14;

export class NodeTls {
  readonly allowsPlain: boolean;
  readonly credentials: TlsCredentials;
  /** Addresses of the nodes that did not use TLS on the most recent connection. */
  readonly plainNodes = new Set<string>();
  readonly #id: number;
  readonly #host: string | null;
  readonly #logger: Logger;
  readonly #server: Server;
  /**
   * Pending handshakes, keyed by the client's address and port because a TLS socket does not expose
   * its underlying socket.
   */
  readonly #handshakes = new Map<string, (secure: TLSSocket) => void>();
  /** Connections whose remote end presented a certificate. */
  readonly #certified = new Map<TLSSocket, X509Certificate>();
  readonly #checkedPerCall = new WeakSet<Socket>();
  /** The secure context that the server is currently using. */
  #served: SecureContext;
  /**
   * Days remaining at the time of the last expiry warning, or null if there has been no warning.
   */
  #warnedDays: number | null = null;
  #reloadError: string | null = null;

  /** @throws BalsaError INVALID_ARGUMENT if the files are unusable or belong to another node */
  constructor({ id, files, host, allowsPlain, logger }: NodeTlsOptions) {
    this.#id = id;
    this.#host = host ?? null;
    this.allowsPlain = allowsPlain;
    this.#logger = logger;
    this.credentials = new TlsCredentials(files, { node: id, host });
    this.#served = this.credentials.context;
    this.#server = createServer({
      ...this.credentials.contextOptions,
      // Clients may connect without a certificate; identity.ts decides whether they are allowed in.
      requestCert: true,
      rejectUnauthorized: false,
      // HTTP/1.1 is preferred because HTTP clients such as Prometheus offer both protocols, and h2
      // serves only gRPC.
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
    const renew = `${howToRenew()}; then install the new files`;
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
      const message = `node ${id} is still using its previous certificates: ${this.#reloadError}`;
      problems.push(problem("CERTIFICATE_NOT_LOADED", message, `before a restart, ${copy}`));
    }
    return problems;
  }

  /** Performs the TLS handshake on a connection whose first bytes have not been consumed. */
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

  /**
   * Returns the credentials for connecting to the node at this address, or null to connect without
   * TLS.
   */
  credentialsFor(address: string): TlsCredentials | null {
    return this.allowsPlain && this.plainNodes.has(address) ? null : this.credentials;
  }

  /**
   * Tracks a connection so that it can be closed if the CA that signed the remote certificate is
   * removed.
   *
   * @param context the secure context that the handshake started with
   * @returns false if the CA was removed during the handshake
   */
  track(secure: TLSSocket, context: SecureContext): boolean {
    // On an outgoing connection, `getPeerX509Certificate` works only once, and `identityOf` needs
    // it.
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
   * Exempts a gRPC connection from `closeNode`, because it may be relaying the response to that
   * node's own removal. Access control refuses any further calls on the connection and closes it
   * later.
   */
  checksEachCall(socket: Socket): void {
    this.#checkedPerCall.add(socket);
  }

  /**
   * Closes all non-exempt incoming and outgoing connections that use the given node's certificate.
   */
  closeNode(id: number): void {
    for (const [secure, { subjectAltName }] of this.#certified) {
      if (this.#checkedPerCall.has(secure)) continue;
      const role = roleOf(subjectAltName);
      if (role.kind === "node" && role.id === id) secure.destroy();
    }
  }

  /**
   * Closes connections whose CA is no longer trusted. Connections that use an intermediate CA are
   * also closed, and are verified again when they reconnect.
   */
  #closeUntrusted(): void {
    for (const [secure, certificate] of this.#certified) {
      if (!this.credentials.trusts(certificate)) secure.destroy();
    }
  }

  #reload(): void {
    try {
      // This also reloads the credentials for outgoing connections.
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
          "cannot load the changed certificates; the previous ones remain in use",
        );
      }
      this.#reloadError = message;
    }
    this.#warnOfExpiry();
  }

  /** Logs a warning once a day when a certificate is about to expire. */
  #warnOfExpiry(): void {
    const days = Math.ceil((this.credentials.expiresMs - Date.now()) / DAY_MS);
    if (days > WARN_BEFORE_DAYS || days === this.#warnedDays) return;
    this.#warnedDays = days;
    const expires = new Date(this.credentials.expiresMs).toISOString();
    const renew = `${howToRenew()}; no restart is needed`;
    const facts = { expires, certificate: "of this node or its CA" };
    if (days > 0) this.#logger.warn(facts, `a certificate expires soon: ${renew}`);
    else
      this.#logger.error(
        facts,
        `a certificate has expired, so other nodes and clients will reject it: ${renew}`,
      );
  }
}
