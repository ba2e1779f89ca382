/**
 * `make screenshot` records the README's picture: the console after the leader was killed under
 * load, and has returned.
 */

import { mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { removeDirectory } from "../../../src/std/files.ts";
import {
  launchChromium,
  openConsole,
  press,
  shownLeader,
  shows,
  startPlayground,
} from "./browser.ts";

const PATH = "docs/images/failover.png";
const BYTES_MAX = 200_000;

const dir = mkdtempSync(join(tmpdir(), "balsa-screenshot-"));
const playground = await startPlayground(dir);
try {
  await using browser = await launchChromium();
  const screen = { viewport: { width: 1280, height: 780 }, reducedMotion: null };
  const { page } = await openConsole(browser, playground.url, screen);
  await press(page, "Start sample load");
  // Reloading leaves the warm-up out of the charts.
  await page.waitForTimeout(15_000);
  await page.reload();
  // The waits fill the charts before and after the election.
  await page.waitForTimeout(20_000);
  const leader = await shownLeader(page);
  await press(page, `Kill node ${leader}`);
  await shows(page, "What happened", "Writes continued");
  await press(page, `Restart node ${leader}`);
  await page.mouse.move(0, 0);
  await page.waitForTimeout(9_000);
  const { length } = await page.screenshot({ path: PATH });
  if (length > BYTES_MAX) throw new Error(`${PATH} has ${length} bytes; the limit is ${BYTES_MAX}`);
  console.log(`wrote ${PATH}`);
} finally {
  await playground.stop();
  await removeDirectory(dir);
}
