/**
 * n8n, on its fork of TypeORM and `sqlite3`. Each write creates a workflow, and executes another
 * one through its webhook.
 */

import { ADMIN, type WholeApplication } from "./instance.ts";

const WEBHOOK = {
  id: "hook",
  name: "hook",
  type: "n8n-nodes-base.webhook",
  typeVersion: 2,
  position: [0, 0],
  parameters: { path: "hook", httpMethod: "POST", responseMode: "lastNode" },
};

export const N8N: WholeApplication = {
  name: "n8n",
  packages: ["n8n@2.41.1"],
  addon: "sqlite3/build/Release/node_sqlite3.node",
  file: ".n8n/database.sqlite",
  editsSchema: true,
  isInGuide: true,
  varying:
    /^(deployment_key\.(id|value)|project\.id)$|\.(password|lastActiveAt|projectId|jsonSizeBytes)$/,
  random: /"[\da-f]{64}"|"(\w+At|\w+Time|timestamp|projectId)":"?\w+/g,
  timed: ["insights_by_period"],
  async start(app, isNew) {
    app.spawn("n8n/bin/n8n start", {
      N8N_LISTEN_ADDRESS: "127.0.0.1",
      N8N_PORT: `${app.options.port}`,
      N8N_RUNNERS_BROKER_PORT: `${app.options.port + 1}`,
      N8N_DISABLE_UI: "true",
      N8N_DIAGNOSTICS_ENABLED: "false",
      // This module fills a table from the internet.
      N8N_DISABLED_MODULES: "mcp-registry",
      N8N_INSIGHTS_FLUSH_INTERVAL_SECONDS: "1",
      N8N_INSIGHTS_COMPACTION_INTERVAL_MINUTES: "0.1",
    });
    await app.logged("Editor is now accessible");
    const call = async <T>(route: string, body?: object) =>
      (await app.request<{ data: T }>(route, body)).data;
    const create = (name: string, nodes: object[]) =>
      call<{ id: string; versionId: string }>("POST /rest/workflows", {
        id: name,
        name,
        nodes,
        connections: {},
      });
    if (isNew) {
      await call("POST /rest/owner/setup", { ...ADMIN, firstName: "Ada", lastName: "Admin" });
      const { id, versionId } = await create("hook", [WEBHOOK]);
      await call(`POST /rest/workflows/${id}/activate`, { versionId });
    }
    await call("POST /rest/login", { emailOrLdapLoginId: ADMIN.email, password: ADMIN.password });
    // The webhook is registered in the background. A GET request reveals that without executing it.
    await app.until("the webhook was registered", async () =>
      (await (await fetch(`${app.url}/webhook/hook`)).text()).includes("POST"),
    );
    return {
      add: (name) => Promise.all([create(name, []), call("POST /webhook/hook", { name })]),
      list: async () =>
        (await call<{ name: string }[]>("GET /rest/workflows"))
          .map(({ name }) => name)
          .filter((name) => name !== "hook"),
      // The summary counts only compacted statistics, and compaction uses a temporary table.
      finish: (names) =>
        app.until("the statistics were compacted", async () => {
          const { total } = await call<{ total: { value: number } }>("GET /rest/insights/summary");
          return total.value === names.length;
        }),
    };
  },
};
