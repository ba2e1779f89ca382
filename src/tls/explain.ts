/**
 * Translates TLS errors into messages that explain what is wrong with a certificate and how to fix
 * it.
 */

const RENEWALS = {
  folder: "run balsa renew in the folder of balsa init",
  manual: "run balsa cert --renew in the directory that has ca.key",
  unknown:
    "run balsa renew in the folder of balsa init, or balsa cert --renew if the cluster has no folder",
};

let renewal: keyof typeof RENEWALS = "unknown";

/** Sets how this process's cluster gets its certificates. An application cannot know that. */
export function setRenewal(kind: keyof typeof RENEWALS): void {
  renewal = kind;
}

export function howToRenew(): string {
  return RENEWALS[renewal];
}

const EXPIRED = "it has expired";
const UNKNOWN_CA = "it was issued by an unknown CA";

/** Each pattern matches both OpenSSL's message and Node's error code. */
const REASONS: readonly [pattern: RegExp, reason: string][] = [
  [/certificate has expired|CERT_HAS_EXPIRED/i, EXPIRED],
  [/not yet valid|CERT_NOT_YET_VALID/i, "it is not valid yet; check the clocks on both hosts"],
  [/self.signed.cert|unable to (get|verify)|UNABLE_TO_|SELF_SIGNED/i, UNKNOWN_CA],
  [
    /unsuitable|unsupported certificate purpose|INVALID_PURPOSE/i,
    "it is a client certificate, which a server cannot use",
  ],
];

function reasonOf(error: string): string | undefined {
  const reason = REASONS.find(([pattern]) => pattern.test(error))?.[1];
  return reason === EXPIRED ? `${reason}; ${howToRenew()}` : reason;
}

/** Explains why a peer's certificate was rejected. The message is addressed to that peer. */
export function explainCertificate(error: string): string {
  const reason = reasonOf(error) ?? error;
  return reason === UNKNOWN_CA
    ? `${reason}; use one that is signed by the cluster's CA (--tls-cert)`
    : reason;
}

/**
 * OpenSSL reports these errors when it parses another protocol's first bytes as a TLS record
 * header.
 */
const NOT_TLS =
  /wrong version number|packet length too long|http request|WRONG_VERSION_NUMBER|PACKET_LENGTH_TOO_LONG/i;

/** Whether the error indicates that the peer does not use TLS. */
export function isWithoutTls(error: string): boolean {
  return NOT_TLS.test(error);
}

/**
 * Explains why a TLS connection to a node failed. Returns null if the error is unrelated to TLS.
 */
export function explainConnection(error: string): string | null {
  if (isWithoutTls(error)) {
    return "the node does not use TLS: connect without tls, or start it with --tls-cert, --tls-key and --tls-ca";
  }
  const names = /does not match certificate's altnames: (.*)/i.exec(error)?.[1];
  if (names !== undefined) {
    return `the node's certificate is not valid for this address (${names}); add the name with balsa cert --nodes`;
  }
  const reason = reasonOf(error);
  if (reason === undefined) return null;
  const advice = reason === UNKNOWN_CA ? "; --tls-ca must be the cluster's CA" : "";
  return `the node's certificate was rejected: ${reason}${advice}`;
}
