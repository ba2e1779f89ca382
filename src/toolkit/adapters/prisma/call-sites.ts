/** Reads V8's async stack trace, which shows what Prisma is doing when it calls the adapter. */

const FRAMES_MAX = 200;

export function callSites(framesMax = FRAMES_MAX): NodeJS.CallSite[] {
  const { prepareStackTrace, stackTraceLimit } = Error;
  // Unlike an assignment, this does not throw if Error is frozen.
  Reflect.set(Error, "stackTraceLimit", framesMax);
  Reflect.set(Error, "prepareStackTrace", (_error: Error, sites: unknown) => sites);
  const sites: unknown = new Error().stack;
  Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
  Reflect.set(Error, "prepareStackTrace", prepareStackTrace);
  return Array.isArray(sites) ? sites : [];
}
