/** A setup file for test files that share a process. Each gets its own module state, and the hooks that its helpers register. */

import { vi } from "vitest";

vi.resetModules();
vi.useRealTimers();
vi.restoreAllMocks();
vi.unstubAllEnvs();
vi.unstubAllGlobals();
