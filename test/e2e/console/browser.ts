/** Opens the console in Debian's headless Chromium, for the tests and for the README's picture. */

import { execSync } from "node:child_process";
import { type Browser, type BrowserContextOptions, chromium, type Page } from "playwright-core";
import { freePorts } from "../../../src/testing/free-ports.ts";
import { RunningCommand, until } from "../../cli/command.ts";

/** Long enough for a browser and three nodes on a busy machine. */
const WAIT_MS_MAX = 90_000;

export function launchChromium(): Promise<Browser> {
  const executablePath = execSync("command -v chromium-headless-shell", {
    encoding: "utf8",
  }).trim();
  // Subpixel text would have colored edges in a picture, and compresses badly.
  const text = "--disable-lcd-text";
  // Emulating a GPU adds a third to the browser's CPU time.
  const gpu = ["--disable-gpu", "--disable-software-rasterizer"];
  return chromium.launch({ executablePath, args: [text, ...gpu] });
}

/** Starts `balsa cluster` on free ports. `url` is the address of its console. */
export async function startPlayground(dir: string) {
  const port = await freePorts(3);
  const argv = ["cluster", "--dir", dir, "--port", `${port}`, "--console-port", "0"];
  const command = new RunningCommand(argv);
  const stop = async () => {
    command.child.kill("SIGINT");
    await command.ended;
  };
  const isReady = () => command.out.includes("the cluster is ready");
  await until(isReady, () => command.out + command.err, WAIT_MS_MAX).catch(async (error) => {
    await stop();
    throw error;
  });
  const [url] = await command.prints(/http:\S+\/console\//);
  return { url, endpoints: [0, 1, 2].map((at) => `127.0.0.1:${port + at}`), stop };
}

/**
 * `faults` collects uncaught errors, violations of the content security policy, and requests to
 * other origins.
 */
export async function openConsole(
  browser: Browser,
  url: string,
  options: BrowserContextOptions = {},
) {
  // Animations would redraw the page all the time.
  const page = await browser.newPage({
    ignoreHTTPSErrors: true,
    reducedMotion: "reduce",
    ...options,
  });
  page.setDefaultTimeout(WAIT_MS_MAX);
  const faults: string[] = [];
  page.on("pageerror", (error) => faults.push(error.message));
  page.on("console", (message) => {
    if (/Content Security Policy/.test(message.text())) faults.push(message.text());
  });
  page.on("request", (request) => {
    if (new URL(request.url()).origin !== new URL(url).origin) faults.push(request.url());
  });
  await page.goto(url);
  return { page, faults };
}

/** Returns a page to its initial state, which costs much less than opening another. */
export async function resetPage(page: Page, url: string): Promise<void> {
  await page.unrouteAll();
  await page.evaluate("sessionStorage.clear()");
  await page.goto(url);
}

export function press(page: Page, name: string | RegExp): Promise<void> {
  return page.getByRole("button", { name, exact: true }).click();
}

export async function visit(page: Page, name: string): Promise<void> {
  await page.getByRole("link", { name, exact: true }).click();
  await page.getByRole("heading", { name, level: 1 }).waitFor();
}

/** Waits until the card with this title shows the text. */
export function shows(page: Page, card: string, text: string | RegExp): Promise<void> {
  return page.getByRole("region", { name: card, exact: true }).getByText(text).first().waitFor();
}

export async function typeSql(page: Page, sql: string): Promise<void> {
  await page.getByRole("textbox", { name: "SQL" }).press("ControlOrMeta+a");
  await page.keyboard.insertText(sql);
}

export async function runSql(page: Page, sql: string): Promise<void> {
  await typeSql(page, sql);
  await page.keyboard.press("ControlOrMeta+Enter");
}

/** Waits until the page names a leader other than `except`, and returns its id. */
export async function shownLeader(page: Page, except = 0): Promise<number> {
  const hasText = new RegExp(`^Node (?!${except})\\d term`);
  const text = await page.getByRole("definition").filter({ hasText }).textContent();
  return Number(text?.split(" ")[1]);
}
