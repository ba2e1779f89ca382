/** Creates the folder of a cluster with one machine on loopback, whose node never runs. */

import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { onTestFinished } from "vitest";
import { type FolderTask, openFolder } from "../../src/deploy/folder/cluster-folder.ts";
import { createFolder, type NewCluster } from "../../src/deploy/folder/init.ts";
import { readSavedCluster } from "../../src/deploy/folder/saved-cluster.ts";
import type { SetupEvent } from "../../src/deploy/setup-events.ts";
import { joinLines } from "../../src/std/terminal-text.ts";
import { freePorts } from "../../src/testing/free-ports.ts";

export async function newSite() {
  const home = mkdtempSync(join(tmpdir(), "balsa-deploy-"));
  onTestFinished(() => rmSync(home, { recursive: true, force: true }));
  const [dir, port] = [join(home, "production"), await freePorts(1)];
  mkdirSync(join(home, "archive"));
  const [address, archive] = [`127.0.0.1:${port}`, pathToFileURL(join(home, "archive")).href];
  /** The texts of all events so far. */
  const texts: string[] = [];
  const onEvent = (event: SetupEvent) => {
    if ("text" in event) texts.push(joinLines(event.text));
  };
  return {
    ...{ home, dir, address, archive, texts, onEvent },
    machineFile: join(dir, `127.0.0.1-${port}.balsa`),
    create: (options: Partial<NewCluster> = {}, signal = new AbortController().signal) =>
      createFolder([address], { dir, archive, ...options }, { signal, onEvent }),
    task: (): FolderTask => ({
      saved: openFolder(readSavedCluster(dir)),
      deadlineMs: 100,
      onEvent,
    }),
  };
}

/** Returns the text as an editor on Windows saves it. */
export function fromWindows(text: string): string {
  return `\uFEFF${text.replaceAll("\n", "\r\n")}`;
}
