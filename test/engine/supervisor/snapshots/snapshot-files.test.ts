/** Tests the verification of a fetched snapshot, using a fake process. */

import { existsSync, mkdirSync, mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { deserialize, serialize } from "node:v8";
import { expect, onTestFinished, test } from "vitest";
import { SnapshotDirectory } from "../../../../src/engine/shared/data-dir/snapshot-directory.ts";
import { FROM_FILE_WORKER } from "../../../../src/engine/shared/ipc/pipe-messages.ts";
import type { ChildEvents } from "../../../../src/engine/supervisor/children/child-process.ts";
import type { ChildSupply } from "../../../../src/engine/supervisor/children/child-supply.ts";
import { ProcessSnapshotFiles } from "../../../../src/engine/supervisor/snapshots/snapshot-files.ts";
import type { IncomingSnapshot, SnapshotManifest } from "../../../../src/ports/snapshot.ts";
import { silent } from "../../../node/fakes.ts";

const manifest: SnapshotManifest = {
  id: "a".repeat(64),
  index: 9,
  term: 3,
  configuration: null,
  bytes: 5,
  chunks: [0],
  digest: "d".repeat(64),
};

/** `verdict` is the error that the verifying process reports, or an empty string for success. */
function files(verdict: string) {
  const dir = mkdtempSync(join(tmpdir(), "balsa-files-"));
  onTestFinished(() => rmSync(dir, { recursive: true, force: true }));
  const directory = new SnapshotDirectory(dir);
  const jobs: string[] = [];
  const results: Record<string, unknown> = {
    verifyAndUnpack: [],
    inspectFile: { kind: "intact" },
    readCatalogState: manifest,
  };
  const supply = {
    run: (events: ChildEvents) => ({
      send: (_type: number, _id: number, payload: Uint8Array) => {
        const { name } = deserialize(payload);
        jobs.push(name);
        if (name === "verifyAndUnpack") mkdirSync(join(directory.path, "databases-incoming"));
        const type = verdict === "" ? FROM_FILE_WORKER.done : FROM_FILE_WORKER.failed;
        setImmediate(() =>
          events.frame(type, 0, serialize(verdict === "" ? results[name] : { message: verdict })),
        );
      },
      kill: events.exited,
    }),
  } as unknown as ChildSupply;
  const options = { directory, supply, logger: silent, keepMs: 1_000, databaseBytes: () => 0 };
  return { directory, jobs, snapshots: new ProcessSnapshotFiles(options) };
}

async function fetched(snapshots: ProcessSnapshotFiles): Promise<Error | null> {
  const incoming = await new Promise<IncomingSnapshot>((resolve, reject) => {
    snapshots.receive(manifest, (error, value) =>
      value === null ? reject(error) : resolve(value),
    );
  });
  await new Promise((resolve) => incoming.write(0, Buffer.from("bytes"), resolve));
  return new Promise((resolve) => incoming.finish(resolve));
}

test("a fetched snapshot is renamed to its final name only after it has been verified", async () => {
  const { directory, jobs, snapshots } = files("");
  expect(await fetched(snapshots)).toBeNull();
  expect(jobs).toEqual(["verifyAndUnpack", "inspectFile", "readCatalogState", "finishReceiving"]);
  expect(existsSync(directory.ready(manifest))).toBe(true);
});

test("a fetched snapshot that fails verification is deleted, and the error gives the reason", async () => {
  const { directory, snapshots } = files("the digest differs");
  expect(await fetched(snapshots)).toMatchObject({ message: "the digest differs" });
  expect(readdirSync(directory.path)).toEqual([]);
});
