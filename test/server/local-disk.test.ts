/** A node's data directory must be on a local disk. */

import { tmpdir } from "node:os";
import { expect, test } from "vitest";
import { demandLocalDisk } from "../../src/server/local-disk.ts";

test("a data directory on NFS or SMB is refused", () => {
  expect(() => demandLocalDisk("data", () => 0x6969)).toThrow(/data is on .* \(NFS\)/);
  expect(() => demandLocalDisk("data", () => 0xff534d42)).toThrow(/\(SMB\)/);
});

test("a data directory on a local disk is accepted", () => {
  expect(() => demandLocalDisk(tmpdir())).not.toThrow();
});
