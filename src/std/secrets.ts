/** Keeps tokens, passwords and keys out of messages that quote what a user has given. */

const TOKEN = /balsa_[\w-]{40,}/g;
/** `NAME:PASSWORD@`, or anything between `//` and `@`. The bounds keep a long message fast. */
const USER_INFO = /(?<=:\/\/)(?!\/)\S{0,500}@|(?<![^\s'"=])[^\s'"=:/]*:(?!\/\/)\S{0,500}@/g;
const QUERY = /(balsa\w*:\/\/[^\s?]{0,2000}\?)[^\s'"]*/gi;
/** A word, a number or an address. Tokens and keys are longer, or have other characters. */
const HARMLESS = /^[\w.:[\] -]{0,40}$/;

/** A message of other code, without tokens and without the credentials and parameters of URLs. */
export function hideSecrets(message: string): string {
  return message.replace(USER_INFO, "***@").replace(QUERY, "$1***").replace(TOKEN, "balsa_***");
}

/** A wrong value for an error message. It is left out if it may contain a secret. */
export function showValue(value: unknown): string {
  const text = String(value);
  if (!HARMLESS.test(text) || text.includes("balsa_")) return "*** (hidden: it may be a secret)";
  return typeof value === "string" ? `"${text}"` : text;
}
