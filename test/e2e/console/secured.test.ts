/**
 * Tests the console that a secured node serves, in Chromium: roles, activity, jobs, backups and
 * accessibility.
 */

import { execSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readdirSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Browser, Page } from "playwright-core";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { withResolvers } from "../../../src/std/with-resolvers.ts";
import { TestCluster } from "../../../src/testing/index.ts";
import { Jobs } from "../../../src/toolkit/jobs/index.ts";
import { MAIN, until } from "../../cli/command.ts";
import { violations } from "./accessibility.ts";
import { launchChromium, openConsole, press, resetPage, runSql, shows, visit } from "./browser.ts";

describe("the console of a secured node", { tags: ["chromium-headless-shell"] }, () => {
  let dir: string;
  let browser: Browser;
  let cluster: TestCluster;
  let db: Database;
  let jobs: Jobs<{ mail: null }>;
  let page: Page;
  let faults: string[];

  beforeAll(async () => {
    dir = mkdtempSync(join(tmpdir(), "balsa-console-"));
    mkdirSync(join(dir, "archive"));
    browser = await launchChromium();
    const args = ["--archive", `file://${dir}/archive`, "--archive-interval-ms", "500"];
    cluster = await TestCluster.start({ nodes: 2, tls: true, args });
    db = cluster.connect();
    await db.exec("CREATE TABLE city (name TEXT); INSERT INTO city VALUES ('Lisboa'), (NULL)");
    jobs = new Jobs(db);
    await jobs.addMany(
      "mail",
      [1, 2].map(() => ({ payload: null, maxAttempts: 1 })),
    );
    const worker = jobs.work("mail", {}, () => Promise.reject(new Error("<b>mailbox full</b>")));
    await until(
      async () => (await jobs.get(2))?.state === "failed",
      () => "the jobs did not fail",
    );
    await worker.stop();
    ({ page, faults } = await openConsole(browser, `https://${cluster.endpoints[0]}/`));
  }, 120_000);

  afterAll(async () => {
    await Promise.all([browser?.close(), cluster?.stop()]);
    await removeDirectory(dir);
  });

  afterEach(async () => {
    await resetPage(page, `https://${cluster.endpoints[0]}/`);
    expect(faults.splice(0)).toEqual([]);
  });

  async function submit(token: string): Promise<void> {
    await page.getByLabel("Token").fill(token);
    await page.keyboard.press("Enter");
  }

  async function signIn(role: "read" | "write" | "admin", user = `${role}-user`): Promise<void> {
    await cluster.admin.addUser(user, role);
    const token = await cluster.admin.addToken(user);
    await cluster.caughtUp();
    await submit(token);
    await page.getByText(`${user} ${role}`).waitFor();
  }

  /** Opens a transaction, and returns a function that tries to commit it. */
  async function openTransaction(): Promise<() => Promise<unknown>> {
    const [opened, released] = [withResolvers<void>(), withResolvers<void>()];
    const ended = db
      .transaction(
        async (tx) => {
          await tx.sql`INSERT INTO city VALUES ('Atlantis')`.run();
          opened.resolve();
          await released.promise;
        },
        { idleMs: 30_000, totalMs: 60_000 },
      )
      .catch((error) => error);
    await opened.promise;
    return () => {
      released.resolve();
      return ended;
    };
  }

  test("a wrong token is refused, and signing out or removing the user ends the session", async () => {
    await submit("wrong");
    expect(await page.getByRole("alert").textContent()).toContain("UNAUTHENTICATED");
    await signIn("read");
    await press(page, "Sign out");
    await signIn("read", "leaver");
    await cluster.admin.removeUser("leaver");
    await page.getByRole("heading", { name: "Sign in" }).waitFor();
  });

  test.for([
    ["read", false, false],
    ["write", true, false],
    ["admin", true, true],
  ] as const)("the %s role can use only its own controls", async ([role, canWrite, isAdmin]) => {
    const isEnabled = (name: string) => page.getByRole("button", { name }).first().isEnabled();
    await signIn(role);
    expect(await isEnabled("Make leader")).toBe(isAdmin);
    expect(await page.getByRole("button", { name: /Kill|sample load/ }).count()).toBe(0);
    await visit(page, "SQL");
    await runSql(page, "SELECT name FROM city");
    await shows(page, "Result", "Lisboa");
    await runSql(page, "UPDATE city SET name = name");
    await page.getByText(canWrite ? "1 statement succeeded" : "PERMISSION_DENIED").waitFor();
    await visit(page, "Jobs");
    expect(await isEnabled("Retry")).toBe(canWrite);
    await visit(page, "Backups");
    await page.getByText(isAdmin ? "Restorable periods" : "Only for admins").waitFor();
  });

  test("a cancelled transaction is rolled back", async () => {
    await signIn("admin");
    await visit(page, "Activity");
    const commit = await openTransaction();
    await shows(page, "In progress", "INSERT INTO city");
    await press(page, /^Cancel transaction/);
    await press(page, "Confirm");
    await page.getByText("The transaction was cancelled.").waitFor();
    expect(await commit()).toMatchObject({ code: "CANCELLED" });
    expect(await db.sql`SELECT * FROM city WHERE name = 'Atlantis'`).toEqual([]);
  });

  test("a failed job shows its error as text, and can be retried", async () => {
    await signIn("write");
    await visit(page, "Jobs");
    await press(page, "2 failed: mail");
    await shows(page, "Recent jobs", "<b>mailbox full</b>");
    await press(page, "Retry job 1");
    await page.getByRole("button", { name: "1 waiting: mail" }).waitFor();
    expect(await jobs.get(1)).toMatchObject({ state: "waiting" });
  });

  test("the Backups page finds a write, and shows its parameters only on request", async () => {
    const { index } = await db.sql`UPDATE city SET name = name WHERE name <> ${"Atlantis"}`.run();
    await signIn("admin");
    await visit(page, "Backups");
    await page.getByLabel("Words of the SQL").fill("update city");
    await press(page, "Search");
    await shows(page, "Find a write", `balsa database undo main ${index}`);
    expect(await page.getByText("Atlantis").count()).toBe(0);
    await page.getByLabel("With parameters").check();
    await press(page, "Search");
    await shows(page, "Find a write", "'Atlantis'");
  });

  test("the restore command for a chosen moment works, and other moments are refused", async () => {
    await signIn("admin");
    await visit(page, "Backups");
    const shown = page.locator("pre");
    await expect
      .poll(async () => {
        await press(page, "Refresh");
        await shown.waitFor({ timeout: 3_000 });
      })
      .toBeUndefined();
    const command = (await shown.textContent())!.replace(/^(npx )?balsa/, `node ${MAIN}`);
    execSync(command, { cwd: dir, stdio: "pipe" });
    expect(readdirSync(dir)).toContainEqual(expect.stringMatching(/\.db$/));
    await page.getByLabel("Moment", { exact: true }).fill("2001-01-01T00:00");
    expect(await page.getByRole("alert").textContent()).toContain("REFUSED");
    expect(await shown.count()).toBe(0);
  });

  test("every page is accessible in both themes, and fits a narrow screen", {
    timeout: 400_000,
  }, async () => {
    await page.getByLabel("Token").waitFor();
    expect(await violations(page)).toEqual([]);
    await signIn("admin");
    await visit(page, "SQL");
    await runSql(page, "SELECT name, 1, 'text' FROM city -- comment");
    const pages = {
      Cluster: "Node 2",
      SQL: "Lisboa",
      Tables: "Lisboa",
      Jobs: "mailbox full",
      Backups: "balsa restore",
    };
    for (const [name, text] of Object.entries(pages)) {
      await visit(page, name);
      await page.getByText(text).filter({ visible: true }).first().waitFor();
      expect(await violations(page), name).toEqual([]);
    }
    const commit = await openTransaction();
    await visit(page, "Activity");
    await shows(page, "In progress", "INSERT INTO city");
    expect(await violations(page)).toEqual([]);
    await commit();
  });

  test("the Activity page counts, sorts, explains and resets statements, in both themes and on a phone", async () => {
    await db.exec(`CREATE TABLE visit AS WITH RECURSIVE n(i) AS
      (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50000) SELECT i FROM n`);
    await cluster.admin.resetStatements();
    await db.prepare("SELECT a.i FROM visit AS a, visit AS b WHERE a.i = b.i + 77777").all();
    for (let count = 0; count < 3; count += 1) await db.prepare("SELECT 'secret'").get();
    await signIn("admin", "tuner");
    await visit(page, "Activity");
    const first = page.getByRole("region", { name: "Statements" }).getByRole("row").nth(1);
    await first.getByText("WHERE a.i = b.i + ?").waitFor();
    expect(await violations(page)).toEqual([]);
    await press(page, "Calls");
    await first.getByText("SELECT ?").waitFor();
    expect(await first.getByRole("cell").nth(2).textContent()).toBe("3");
    await page.getByRole("row", { name: "visit" }).getByRole("button", { name: "Explain" }).click();
    await page.getByRole("dialog").getByText("scans the table visit, which has 50,000").waitFor();
    expect(await violations(page)).toEqual([]);
    await press(page, "Close");
    await press(page, "Reset the statistics");
    await shows(page, "Statements", "No statements");
  });
});
