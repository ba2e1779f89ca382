import { existsSync, readdirSync, readlinkSync, truncateSync, writeFileSync } from "node:fs";
import { expect, test } from "vitest";
import { FileRemover } from "../../../../src/engine/writer/files/file-remover.ts";
import { freshPath } from "../../support/engine-harness.ts";

function isOpen(path: string): boolean {
  return readdirSync("/proc/self/fd").some((file) => {
    try {
      return readlinkSync(`/proc/self/fd/${file}`).startsWith(path);
    } catch {
      return false;
    }
  });
}

test("a large file loses its name at once, and its space a few ticks later", async () => {
  const [remover, path] = [new FileRemover(), freshPath()];
  writeFileSync(path, "");
  truncateSync(path, 2 ** 30);
  remover.tick();
  remover.remove(path);
  remover.tick();
  expect([existsSync(path), isOpen(path)]).toEqual([false, true]);
  for (let count = 0; count < 2; count += 1) remover.tick();
  await expect.poll(() => isOpen(path), { timeout: 30_000 }).toBe(false);
});
