/** This build renews and installs the folder that `balsa init` of each release has written. */

import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { expect, onTestFinished, test } from "vitest";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { balsa } from "../../cli/command.ts";
import { CLUSTER_FOLDER, versionsWith } from "../../releases/stored-data.ts";
import { unpacked } from "./recorded-node.ts";

const VERSIONS = versionsWith(CLUSTER_FOLDER);

test("the recorded folders have every format", () => {
  const recordOf = (version: string) =>
    readFileSync(join(unpacked(version, CLUSTER_FOLDER), "production/balsa-cluster.json"), "utf8");
  expect(VERSIONS.slice(0, 2).map((version) => JSON.parse(recordOf(version)).format)).toEqual([
    1, 2,
  ]);
});

test.for(VERSIONS)(
  "a machine gets the keys, settings and data of a folder of %s",
  async (version) => {
    const dir = unpacked(version, CLUSTER_FOLDER);
    const folder = join(dir, "production");
    const read = (...path: string[]) => readFileSync(join(...path), "utf8");
    const keys = ["archive.key", "certs/ca.pem"];
    const recorded = keys.map((name) => read(folder, name));
    // The recorded machine and archive do not exist here.
    const port = await freePorts(1);
    const record = JSON.parse(read(folder, "balsa-cluster.json"));
    record.machines[0].address = `127.0.0.1:${port}`;
    record.archive = `file://${dir}/archive`;
    writeFileSync(join(folder, "balsa-cluster.json"), JSON.stringify(record));
    mkdirSync(join(dir, "archive"));

    for (const args of [
      ["renew", "--context", folder, "--deadline-ms", "500"],
      ["install", join(folder, `127.0.0.1-${port}.balsa`), "--dir", join(dir, "machine")],
    ]) {
      const { code, err } = await balsa(...args);
      expect(code, err).toBe(0);
    }
    const config = join(dir, "machine/config");
    expect(keys.map((name) => read(config, name))).toEqual(recorded);
    const hasSetting = read(config, "node.env").includes("BALSA_ARCHIVE_KEEP_DAYS=90");
    expect(hasSetting).toBe(record.format > 1);
    const main = new Sqlite(join(dir, "machine/data/main.db"), { readonly: true });
    onTestFinished(() => void main.close());
    expect(main.prepare("SELECT name FROM city").pluck().all()).toEqual(["Faro"]);
  },
);
