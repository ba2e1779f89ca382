/** Next.js calls `register` once, before the server takes requests. */

export async function register() {
  if (process.env.NEXT_RUNTIME === "nodejs") await (await import("./lib/start")).start();
}
