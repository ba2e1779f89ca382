/** Redacts tokens, passwords and keys in messages that quote user input. */

const TOKEN = /balsa_[\w-]{40,}/g;
/**
 * Matches `NAME:PASSWORD@`, or anything between `//` and `@`. The length limits keep matching fast
 * on long messages.
 */
const USER_INFO = /(?<=:\/\/)(?!\/)\S{0,500}@|(?<![^\s'"=])[^\s'"=:/]*:(?!\/\/)\S{0,500}@/g;
const QUERY = /(balsa\w*:\/\/[^\s?]{0,2000}\?)[^\s'"]*/gi;
/** Matches a word, number or address. Tokens and keys are longer or contain other characters. */
const SAFE_TO_SHOW = /^[\w.:[\] -]{0,40}$/;

/** Redacts tokens, URL credentials and URL parameters in a message from third-party code. */
export function hideSecrets(message: string): string {
  return message.replace(USER_INFO, "***@").replace(QUERY, "$1***").replace(TOKEN, "balsa_***");
}

/** Formats an invalid value for an error message, or redacts it if it might contain a secret. */
export function showValue(value: unknown): string {
  const text = String(value);
  if (!SAFE_TO_SHOW.test(text) || text.includes("balsa_"))
    return "*** (hidden: it may be a secret)";
  return typeof value === "string" ? `"${text}"` : text;
}
