/** Tests the verification of a fetched snapshot or database, using a fake process. */

import { hash } from "node:crypto";
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
} from "node:fs";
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
import { completed } from "../../../../src/std/completed.ts";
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
  const start = () => new ProcessSnapshotFiles(options);
  return { directory, jobs, start, snapshots: start() };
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

/** Begins to receive a database whose content is "bytes". */
async function receiveDatabase(snapshots: ProcessSnapshotFiles) {
  let path = "";
  const incoming = await completed<IncomingSnapshot>((done) => {
    path = snapshots.receiveDatabase({ ...manifest, digest: hash("sha256", "bytes") }, done);
  });
  onTestFinished(() => incoming.abandon());
  return {
    path,
    local: `${await completed<Uint8Array>((done) => incoming.read(0, 100, done))}`,
    write: (offset: number, text: string) =>
      new Promise((resolve) => incoming.write(offset, Buffer.from(text), resolve)),
    finish: () => new Promise((resolve) => incoming.finish(resolve)),
  };
}

test.each(["an interruption", "a restart"])(
  "the download of a database continues with its partial file after %s",
  async (event) => {
    const { directory, snapshots, start } = files("");
    await (await receiveDatabase(snapshots)).write(0, "byt");
    if (event === "a restart") await directory.recover({ index: 0, term: 0 }, () => false);
    const second = await receiveDatabase(event === "a restart" ? start() : snapshots);
    expect(second.local).toBe("byt");
    await second.write(3, "es and more");
    expect(await second.finish()).toBeNull();
    expect(readFileSync(second.path, "utf8")).toBe("bytes");
    expect(readdirSync(directory.path)).toHaveLength(1);
  },
);

test("a later download changes no file under the path of an earlier one, whether installed or not", async () => {
  const { directory, snapshots } = files("");
  const first = await receiveDatabase(snapshots);
  await first.write(0, "bytes");
  await first.finish();
  const second = await receiveDatabase(snapshots);
  expect(existsSync(first.path)).toBe(false);
  await second.finish();
  renameSync(second.path, directory.database);
  await (await receiveDatabase(snapshots)).write(0, "other");
  expect(readFileSync(directory.database, "utf8")).toBe("bytes");
});

test("an earlier download cannot write to the file that a later one has taken over", async () => {
  const { snapshots } = files("");
  const first = await receiveDatabase(snapshots);
  await receiveDatabase(snapshots);
  expect(await first.write(0, "late")).toMatchObject({ code: "EBADF" });
});

test("the download of a database starts over after its digest has differed", async () => {
  const { snapshots } = files("");
  const first = await receiveDatabase(snapshots);
  await first.write(0, "wrong");
  expect(await first.finish()).toMatchObject({ message: "the digest differs" });
  expect((await receiveDatabase(snapshots)).local).toBe("");
});
