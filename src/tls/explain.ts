/** Explains errors of TLS: what is wrong with a certificate, and what to do. */

const UNKNOWN_CA = "it comes from an unknown CA";

/** OpenSSL's texts, and Node's codes for them. */
const REASONS: readonly [pattern: RegExp, reason: string][] = [
  [/certificate has expired|CERT_HAS_EXPIRED/i, "it has expired; renew it with balsa cert --renew"],
  [/not yet valid|CERT_NOT_YET_VALID/i, "it is not valid yet; check the clocks of both machines"],
  [/self.signed.cert|unable to (get|verify)|UNABLE_TO_|SELF_SIGNED/i, UNKNOWN_CA],
  [
    /unsuitable|unsupported certificate purpose|INVALID_PURPOSE/i,
    "it is a client's, which cannot accept connections",
  ],
];

/** What is wrong with the certificate that the other end has sent, for the other end. */
export function explainCertificate(error: string): string {
  const reason = REASONS.find(([pattern]) => pattern.test(error))?.[1] ?? error;
  return reason === UNKNOWN_CA
    ? `${reason}; use one that the CA of the nodes has signed (--tls-cert)`
    : reason;
}

/** OpenSSL reads the first bytes of another protocol as the header of a TLS record. */
const NOT_TLS =
  /wrong version number|packet length too long|http request|WRONG_VERSION_NUMBER|PACKET_LENGTH_TOO_LONG/i;

/** Whether the other end does not speak TLS. */
export function isWithoutTls(error: string): boolean {
  return NOT_TLS.test(error);
}

/** Why a TLS connection to a node failed; null for errors that are not about TLS. */
export function explainConnection(error: string): string | null {
  if (isWithoutTls(error)) {
    return "the node does not use TLS: connect without tls, or start it with --tls-cert, --tls-key and --tls-ca";
  }
  const names = /does not match certificate's altnames: (.*)/i.exec(error)?.[1];
  if (names !== undefined) {
    return `the node's certificate is not for this address (${names}); add the name with balsa cert --nodes`;
  }
  const reason = REASONS.find(([pattern]) => pattern.test(error))?.[1];
  if (reason === undefined) return null;
  const wayOut = reason === UNKNOWN_CA ? "; --tls-ca must be the CA of the nodes" : "";
  return `the node's certificate is not accepted: ${reason}${wayOut}`;
}
