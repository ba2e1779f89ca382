/**
 * `make monitoring` writes alerts.yml and dashboard.json. A test checks that they are up to
 * date.
 */

import { writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { ALERTS } from "./alerts.ts";
import { dashboard } from "./dashboard.ts";

/** Returns the content of each generated file, keyed by file name. */
export function monitoringFiles(): { readonly [name: string]: string } {
  return {
    "alerts.yml": alertRules(),
    // A chart can read only its own files.
    "../kubernetes/alerts.yml": alertRules(),
    "dashboard.json": `${JSON.stringify(dashboard(), null, 2)}\n`,
  };
}

/** JSON strings are valid YAML. */
function alertRules(): string {
  const rules = ALERTS.map(
    (alert) => `
      - alert: ${alert.name}
        expr: ${JSON.stringify(alert.expr)}
        for: ${alert.for}
        labels: { severity: ${alert.severity} }
        annotations:
          summary: ${JSON.stringify(alert.summary)}
          description: ${JSON.stringify(alert.description)}
          runbook_url: ${JSON.stringify(alert.runbook)}`,
  );
  return `# Alert rules for Prometheus. Written by \`make monitoring\`; change alerts.ts.
groups:
  - name: balsa
    rules:${rules.join("\n")}
`;
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  for (const [name, text] of Object.entries(monitoringFiles())) {
    writeFileSync(new URL(name, import.meta.url), text);
  }
}
