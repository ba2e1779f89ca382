/** Directory and port checks before a node starts. */

import { mkdtempSync, rmSync, statSync, writeFileSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { OperatorError } from "../../src/model/operator.ts";
import { checkFree, prepareDirectory } from "../../src/server/start-checks.ts";

describe("a data directory", () => {
  let dir = "";
  beforeEach(() => {
    dir = mkdtempSync(join(tmpdir(), "balsa-dir-"));
  });
  afterEach(() => rmSync(dir, { recursive: true, force: true }));

  test("a missing data directory is created with its parents", () => {
    const path = join(dir, "a", "b");
    prepareDirectory(path);
    expect(statSync(path).isDirectory()).toBe(true);
    expect(() => prepareDirectory(path)).not.toThrow();
  });

  test("a data directory is rejected if it or one of its parents is a file", () => {
    writeFileSync(join(dir, "file"), "");
    for (const path of [join(dir, "file"), join(dir, "file", "below")]) {
      expect(() => prepareDirectory(path)).toThrow(OperatorError);
      expect(() => prepareDirectory(path)).toThrow(/is a file, or is inside one; .* --dir/);
    }
  });

  test("a data directory that cannot be created is rejected", () => {
    expect(() => prepareDirectory("/proc/balsa")).toThrow(/cannot create the data directory/);
  });
});

describe("a port", () => {
  test("a port that is in use is rejected with a suggested fix", async () => {
    const server = createServer();
    await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
    const { port } = server.address() as AddressInfo;
    const address = { host: "127.0.0.1", port };
    const message = `port ${port} is in use (127.0.0.1:${port}); take another`;
    await expect(checkFree(address, "take another")).rejects.toThrow(message);
    await new Promise((resolve) => server.close(resolve));
    await expect(checkFree(address, "take another")).resolves.toBeUndefined();
  });

  test("another machine's address is rejected", async () => {
    const address = { host: "192.0.2.1", port: 4001 };
    await expect(checkFree(address, "take another")).rejects.toThrow(
      /is not an address of this machine/,
    );
  });
});
