/** Checks a page with axe-core. */

import axe from "axe-core";
import type { Page } from "playwright-core";

/**
 * Lists the serious and critical violations in the light theme on a wide screen, and in the dark
 * theme on a narrow one.
 */
export async function violations(page: Page): Promise<string[]> {
  const found: string[] = [];
  if (await page.evaluate("!window.axe")) await page.evaluate(axe.source);
  for (const [colorScheme, width] of [
    ["dark", 360],
    ["light", 1280],
  ] as const) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 900 });
    // Preloading would fetch the style sheets, which the page never does.
    const run =
      'axe.run({ preload: false, resultTypes: ["violations"] }).then((all) => all.violations)';
    for (const { id, impact, nodes } of await page.evaluate<axe.Result[]>(run)) {
      if (impact !== "serious" && impact !== "critical") continue;
      found.push(
        ...nodes.map((node) => `${colorScheme} ${id}: ${node.html} ${node.failureSummary}`),
      );
    }
    if (await page.evaluate("document.documentElement.scrollWidth > innerWidth")) {
      found.push(`the page is wider than ${width} pixels`);
    }
  }
  return found;
}
