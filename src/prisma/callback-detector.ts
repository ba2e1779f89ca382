/**
 * Detects that the function of a `$transaction` awaits the calling code.
 *
 * Prisma neither passes that function to its adapter nor runs it in an asynchronous context that the adapter could mark. So this
 * reads V8's asynchronous stack, which lists the functions that await the current one. If Prisma renames its method, nothing is
 * detected. See docs/decisions/adapters.md.
 */

import { BalsaError } from "../sql/errors.ts";

/** Prisma's method that awaits the start of a transaction, and further down its function. */
const METHOD = "_transactionWithCallback";
const FRAMES_MAX = 200;

/** One call of `$transaction` on the stack. */
interface TransactionFrame {
  /** Offset in Prisma's source at which the method is waiting. */
  readonly position: number;
  /** The code that awaits the transaction. It tells the transaction from one of another Prisma client and database. */
  readonly callers: string;
}

/** For the transactions of one Prisma client. */
export class CallbackDetector {
  /** The frames of the open transactions at their start. */
  readonly #open = new Set<TransactionFrame>();

  get hasOpen(): boolean {
    return this.#open.size > 0;
  }

  /** Notes a transaction that the calling code starts, and returns a function for its end. @throws as `refuseInside` */
  start(): () => void {
    const frames = transactionFrames();
    this.refuseInside(frames);
    const [own] = frames;
    if (own === undefined) return () => {};
    this.#open.add(own);
    return () => void this.#open.delete(own);
  }

  /** @throws BalsaError NESTED_CALL if the function of an open transaction awaits the calling code */
  refuseInside(frames = transactionFrames()): void {
    for (const { callers, position } of frames) {
      for (const start of this.#open) {
        if (callers !== start.callers || position <= start.position) continue;
        const message =
          "a write through prisma inside prisma.$transaction would cause a deadlock, because it waits for the transaction " +
          "to end: use the tx that the function receives";
        throw new BalsaError("NESTED_CALL", message);
      }
    }
  }
}

/** The calls of `$transaction` that await the calling code, innermost first. */
function transactionFrames(): TransactionFrame[] {
  const sites = callSites();
  return sites.flatMap((site, at) => {
    if (site.getFunctionName() !== METHOD) return [];
    const callers = sites
      .slice(at + 1)
      .map((each) => `${each.getFileName()}:${each.getPosition()}`);
    return [{ position: site.getPosition(), callers: callers.join() }];
  });
}

function callSites(): NodeJS.CallSite[] {
  const { prepareStackTrace, stackTraceLimit } = Error;
  // Unlike an assignment, this does not throw if Error is frozen.
  Reflect.set(Error, "stackTraceLimit", FRAMES_MAX);
  Reflect.set(Error, "prepareStackTrace", (_error: Error, sites: unknown) => sites);
  const sites: unknown = new Error().stack;
  Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
  Reflect.set(Error, "prepareStackTrace", prepareStackTrace);
  return Array.isArray(sites) ? sites : [];
}
