/** Balsa's SQLite extension. test/e2e/engine/sanitizers.test.ts repeats these checks. */

import { afterAll, beforeAll, test, vi } from "vitest";
import { HOOKS_CHECKS, runHooksCheck } from "../../support/hooks-checks.ts";

beforeAll(() => void vi.stubEnv("TZ", "Asia/Kolkata"));
afterAll(() => void vi.unstubAllEnvs());

test.each(Object.keys(HOOKS_CHECKS))("%s", (title) => runHooksCheck(title));
