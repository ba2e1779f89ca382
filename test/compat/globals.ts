/**
 * Lets Mocha and Jest tests run in Vitest by providing Mocha's hook names and their `this` context.
 */

import { afterAll, beforeAll } from "vitest";

export { expect, vi as jest } from "vitest";

type Body = (this: object) => unknown;
const context = { timeout: () => context };
const withContext = (hook: (body: () => unknown) => void) => (body: Body) =>
  hook(() => body.call(context));

Object.assign(globalThis, { before: withContext(beforeAll), after: withContext(afterAll) });
