/** Tests the console of `balsa cluster` in Chromium. */

import { once } from "node:events";
import { mkdtempSync, readFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Browser, Page } from "playwright-core";
import {
  afterAll,
  afterEach,
  beforeAll,
  beforeEach,
  describe,
  expect,
  onTestFinished,
  test,
} from "vitest";
import { connect, type Database } from "../../../src/client/index.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { isSoak } from "../../support/runner/cases.ts";
import { violations } from "./accessibility.ts";
import {
  launchChromium,
  openConsole,
  press,
  resetPage,
  runSql,
  shownLeader,
  shows,
  startPlayground,
  typeSql,
  visit,
} from "./browser.ts";

const numbers = (count: number) =>
  `WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ${count}) SELECT i FROM n`;

describe("the console of balsa cluster", { tags: ["chromium-headless-shell"] }, () => {
  let dir: string;
  let browser: Browser;
  let playground: Awaited<ReturnType<typeof startPlayground>>;
  let db: Database;
  let page: Page;
  let faults: string[];

  beforeAll(async () => {
    dir = mkdtempSync(join(tmpdir(), "balsa-console-"));
    browser = await launchChromium();
    playground = await startPlayground(join(dir, "data"));
    db = connect({ endpoints: playground.endpoints });
  }, 240_000);

  afterAll(async () => {
    await Promise.all([browser?.close(), db?.close()]);
    await playground?.stop();
    await removeDirectory(dir);
  });

  beforeEach(async () => {
    if (page?.isClosed() === false) await resetPage(page, playground.url);
    else ({ page, faults } = await openConsole(browser, playground.url));
  });

  afterEach(() => expect(faults.splice(0)).toEqual([]));

  /** A fake clock cannot be removed, so the next test gets a new page. */
  async function installClock(): Promise<void> {
    onTestFinished(() => page.close());
    await page.clock.install();
    await page.reload();
  }

  test("the database choice appears with the first named database, and applies to all pages", async () => {
    const choice = page.getByRole("combobox", { name: "Database" });
    await visit(page, "SQL");
    await runSql(page, "SELECT 'ready'");
    await page.getByRole("cell", { name: "ready" }).waitFor();
    expect(await choice.count()).toBe(0);
    await db.databases.create("acme");
    await visit(page, "Tables");
    await choice.fill("acme");
    await press(page, "Open");
    await page.getByText("acme", { exact: true }).waitFor();
    await visit(page, "SQL");
    await runSql(page, "CREATE TABLE invoice AS SELECT 'paid' AS state");
    const tables = db.database("acme").prepare("SELECT name FROM sqlite_schema");
    await expect.poll(() => tables.all()).toEqual([{ name: "invoice" }]);
    await visit(page, "Tables");
    await shows(page, "invoice", "paid");
    expect(await violations(page)).toEqual([]);
    await visit(page, "Databases");
    await page.getByRole("searchbox").fill("ac");
    await shows(page, "1 database", "acme");
    expect(await violations(page)).toEqual([]);
    await db.databases.drop("acme");
  });

  test("the package has the licenses of the bundled libraries", async () => {
    const text = await (await fetch(`${playground.url}licenses.txt`)).text();
    for (const name of ["preact", "uplot", "@codemirror/view"])
      expect(text).toContain(`\n${name} `);
  });

  test("SQL runs with completion, and shows exact values, the node, the plan and errors", async () => {
    await visit(page, "SQL");
    await runSql(
      page,
      "CREATE TABLE city (name TEXT, size); INSERT INTO city VALUES (NULL, 9007199254740993)",
    );
    await shows(page, "Result", "2 statements succeeded, and changed 1 row.");
    // Completion needs the new schema and CodeMirror's parse tree, which both arrive in the
    // background.
    const complete = async () => {
      await typeSql(page, "SELECT * FROM cit");
      await page.keyboard.press("Control+Space");
      await page.getByRole("option", { name: "city" }).click({ timeout: 5_000 });
      return page.getByRole("textbox", { name: "SQL" }).textContent();
    };
    await expect.poll(complete, { timeout: 90_000 }).toBe("SELECT * FROM city");
    await page.getByLabel("Consistency").selectOption("session");
    const sent = page.waitForRequest("**/api/sql");
    await press(page, "Run");
    expect((await sent).postDataJSON()).toEqual({
      sql: "SELECT * FROM city",
      consistency: "session",
      database: "main",
    });
    await shows(page, "Result", /Answered by node \d/);
    expect(await page.getByRole("cell").allInnerTexts()).toEqual(["1", "NULL", "9007199254740993"]);
    await press(page, "Explain");
    await shows(page, "Query plan", "SCAN city");
    await runSql(page, "SELECT * FROM nowhere");
    expect(await page.getByRole("alert").textContent()).toContain("no such table: nowhere");
  });

  test("a write runs once if its request is resent or its key is held down", async () => {
    await db.exec("CREATE TABLE once (a)");
    await page.route("**/api/sql", async (route) => {
      await route.fetch();
      await route.continue();
    });
    await visit(page, "SQL");
    await typeSql(page, "INSERT INTO once VALUES (1) RETURNING 'inserted'");
    await page.keyboard.down("Control");
    await page.keyboard.down("Enter");
    await shows(page, "Result", "inserted");
    await page.keyboard.down("Enter");
    await page.keyboard.up("Enter");
    await page.keyboard.up("Control");
    await page.unroute("**/api/sql");
    await runSql(page, "SELECT 'rows: ' || count(*) FROM once");
    await shows(page, "Result", "rows: 1");
  });

  const refusal = {
    code: "OVERLOADED",
    message: "no",
    outcome: "not-applied",
    statementIndex: null,
  };
  test.each([
    ["a node", 503, refusal],
    ["a node that requires a token", 401, { ...refusal, code: "UNAUTHENTICATED" }],
    ["a proxy", 504, { code: 504, message: "Gateway Timeout" }],
  ])(
    "a write that may have been resent has an unknown outcome if %s refuses it",
    async (_, status, error) => {
      await page.evaluate(`sessionStorage.setItem("balsa.token", "any")`);
      await page.route("**/api/sql", (route) => route.fulfill({ status, json: { error } }));
      await visit(page, "SQL");
      await runSql(page, "CREATE TABLE resent (a)");
      await expect
        .poll(() => page.getByRole("alert").textContent())
        .toContain("may have taken effect");
    },
  );

  test("a live query fails when its server falls silent", async () => {
    await installClock();
    await visit(page, "SQL");
    await typeSql(page, "SELECT 'current'");
    await page.getByLabel("Live").check();
    await shows(page, "Result", "current");
    await page.clock.fastForward(11_000);
    await expect.poll(() => page.getByLabel("Live").isChecked()).toBe(false);
  });

  test("a live query follows writes, and a hidden tab makes no requests", async () => {
    await db.exec("CREATE TABLE score (points); INSERT INTO score VALUES ('first')");
    await installClock();
    await visit(page, "SQL");
    await typeSql(page, "SELECT * FROM score");
    await page.getByLabel("Live").check();
    await shows(page, "Result", "first");
    await db.exec("UPDATE score SET points = 'second'");
    await shows(page, "Result", "second");

    const hide = (value: boolean) =>
      page.evaluate(`Object.defineProperty(document, "hidden", { value: ${value}, configurable: true });
        document.dispatchEvent(new Event("visibilitychange"))`);
    const stopped = page.waitForEvent("requestfailed", (request) =>
      request.url().endsWith("/watch"),
    );
    await hide(true);
    await stopped;
    await page.evaluate(
      "calls = 0; send = fetch; fetch = (...args) => (calls++, send(...args)); 0",
    );
    await db.exec("UPDATE score SET points = 'third'");
    await page.clock.runFor(60_000);
    expect(await page.evaluate("calls")).toBe(0);
    await hide(false);
    await shows(page, "Result", "third");
  });

  test("a long result and a huge value are visibly truncated, and the CSV has every row", async () => {
    const rows = isSoak ? 1_000_000 : 100_000;
    await visit(page, "SQL");
    await runSql(page, numbers(rows));
    await shows(page, "Result", "The result is truncated after 1,000 rows.");
    expect(await page.locator("tbody tr").count()).toBe(100);
    await press(page, "Next");
    await shows(page, "Result", "Rows 101–200 of more than 1,000");
    const download = page.waitForEvent("download", { timeout: 100_000 });
    await press(page, "Download CSV");
    const lines = readFileSync(await (await download).path(), "utf8")
      .trim()
      .split(/\r?\n/);
    expect([lines.length, lines[0], lines.at(-1)]).toEqual([rows + 1, "i", `${rows}`]);

    await runSql(page, "SELECT hex(zeroblob(1048576)) AS huge");
    await press(page, "2.0 MiB");
    expect(await page.getByRole("dialog").textContent()).toContain("only the start of 2.0 MiB");
  });

  test("a statement that never ends can be cancelled", async () => {
    await visit(page, "SQL");
    await runSql(page, `SELECT count(*) FROM (${numbers(-1)})`);
    await press(page, "Cancel");
    expect(await page.getByRole("alert").textContent()).toContain("CANCELLED");
  });

  test("the schema browser counts, pages and sorts rows, and folds away internal tables", async () => {
    await db.exec(`CREATE TABLE number AS ${numbers(150)}; CREATE VIRTUAL TABLE f USING fts5(a)`);
    await visit(page, "Tables");
    await press(page, "number 150");
    expect(await page.getByText("f_docsize").isVisible()).toBe(false);
    await page.getByText(/internal tables/).click();
    await page.getByText("f_docsize").waitFor();
    await shows(page, "number", "Rows 1–100, and more follow");
    await press(page, "Next");
    await shows(page, "number", "Rows 101–150");
    await press(page, "i");
    await press(page, "i ↑");
    await expect.poll(() => page.getByRole("cell").nth(1).textContent()).toBe("150");
  });

  test("the Tables page shows the sizes of tables and indexes on request", async () => {
    await db.exec(`CREATE TABLE sized AS ${numbers(1_500)}; CREATE INDEX sized_i ON sized (i)`);
    await visit(page, "Tables");
    await press(page, "Show sizes");
    await page.getByRole("row", { name: /^sized table 1,500 \d+ KiB \d+ KiB \d+%$/ }).waitFor();
    await page.getByRole("row", { name: /^sized_i index 1,500 \d+ KiB$/ }).waitFor();
    expect(await violations(page)).toEqual([]);
    await press(page, "Hide sizes");
    await page.getByText("(free pages)").waitFor({ state: "detached" });
  });

  test("markup in names, values and errors is shown as text, and injected scripts do not run", async () => {
    const markup = "<img id=injected src=x onerror=alert(1)>";
    page.on("dialog", () => faults.push("a script has run"));
    const isText = async () => {
      await page.getByText(markup).filter({ visible: true }).first().waitFor();
      expect(await page.locator("#injected").count()).toBe(0);
    };
    await db.exec(`CREATE TABLE "${markup}" AS SELECT '${markup}' AS "${markup}"`);
    await visit(page, "Tables");
    await page.getByRole("cell", { name: markup }).waitFor();
    await isText();
    await visit(page, "SQL");
    await runSql(page, `SELECT * FROM [missing ${markup}]`);
    await page.getByRole("alert").waitFor();
    await isText();

    expect(faults).toEqual([]);
    await page.evaluate(`document.body.insertAdjacentHTML("beforeend", "${markup}")`);
    await expect.poll(() => faults.join()).toContain("Content Security Policy");
    expect(faults.splice(0)).not.toContain("a script has run");
  });

  test("another site can neither run SQL, press a failure button nor frame the console", async () => {
    const site = createServer((_, response) => response.end("<!doctype html><body>"));
    await once(site.listen(0, "127.0.0.1"), "listening");
    const other = await browser.newPage();
    const sql = { sql: "CREATE TABLE attacked (a)" };
    const attacks = [
      [`${playground.url}api/sql`, sql],
      [`http://${playground.endpoints[0]}/console/api/sql`, sql],
      [`${playground.url}api/fault`, { node: 1, action: "kill" }],
    ] as const;
    for (const host of ["127.0.0.1", "localhost"]) {
      await other.goto(`http://${host}:${(site.address() as AddressInfo).port}/`);
      for (const [url, request] of attacks) {
        for (const mode of ["cors", "no-cors"] as const) {
          const init = {
            mode,
            method: "POST",
            headers: { "content-type": "application/json" },
            body: JSON.stringify(request),
          };
          await other.evaluate(
            ([to, how]) =>
              fetch(to, how).then(
                () => {},
                () => {},
              ),
            [url, init] as const,
          );
        }
      }
    }
    await other.setContent(`<iframe src="${playground.url}"></iframe>`);
    expect(other.frames()[1]?.url()).toMatch(/^chrome-error:/);
    await other.close();
    site.close();
    expect(await db.sql`SELECT name FROM sqlite_schema WHERE name = 'attacked'`).toEqual([]);
    await page.reload();
    await page.getByRole("button", { name: "Kill node 1" }).waitFor();
  });

  test("after the leader is killed under load, the page shows the new leader and explains it", async () => {
    const happened = (text: string) => shows(page, "What happened", text);
    await press(page, "Start sample load");
    await happened("The sample load started");
    const old = await shownLeader(page);
    await press(page, `Kill node ${old}`);
    const leader = await shownLeader(page, old);
    await happened(`Node ${old} went down`);
    await happened(`Node ${leader} was elected leader`);
    await happened("found none missing");
    await shows(page, "Problems", new RegExp(`node ${old}`, "i"));
    await press(page, "Stop sample load");
    expect(await violations(page)).toEqual([]);
    await press(page, `Restart node ${old}`);
    await happened(`Node ${old} is back`);
    await page.getByText("Healthy", { exact: true }).waitFor();
  });

  test("a node can be paused and isolated, and leadership can be transferred", async () => {
    const follower = ((await shownLeader(page)) % 3) + 1;
    for (const action of ["Pause", "Resume", "Isolate", "Reconnect"]) {
      await press(page, `${action} node ${follower}`);
      await shows(page, "What happened", `Node ${follower} was ${action.toLowerCase()}`);
    }
    await page.getByText("Healthy", { exact: true }).waitFor();
    const old = await shownLeader(page);
    await press(page, `Make leader (node ${(old % 3) + 1})`);
    expect(await shownLeader(page, old)).toBe((old % 3) + 1);
  });
});
