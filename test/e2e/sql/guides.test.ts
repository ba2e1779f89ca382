/** The guides for clients and query builders, followed word for word. */

import { testGuide } from "../../support/guide.ts";

testGuide("docs/guides/drizzle.md", { killDuring: "npx tsx transfers.ts" });
testGuide("docs/guides/kysely.md", { killDuring: "npx tsx transfers.ts" });
testGuide("docs/guides/libsql.md");
testGuide("docs/guides/sqlite3.md");
testGuide("docs/guides/typeorm.md");
testGuide("docs/guides/knex.md", { killDuring: "node deposits.mjs" });
testGuide("docs/guides/prisma.md", { killDuring: "npx tsx visits.ts" });
testGuide("docs/guides/observability.md");
testGuide("docs/guides/recipes.md");
