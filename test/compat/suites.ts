/** Configuration for running other projects' test suites against a cluster. */

export interface Suite {
  /** The suite's name, which is also its heading in docs/COMPATIBILITY.md. */
  readonly name: string;
  /** The checkout folder, named after the repository. */
  readonly checkout: string;
  /** The working directory of the tests, relative to the checkout. */
  readonly root: string;
  /** Test files, relative to `root`. */
  readonly files: readonly string[];
  /** Packages that the tests import, besides this project's own. */
  readonly packages: readonly string[];
  readonly env: (endpoint: string) => Readonly<Record<string, string>>;
  /**
   * Maps import specifiers, or their suffixes, to replacements: a file in this folder or `root`, or
   * a package.
   */
  readonly replaced: Readonly<Record<string, string>>;
}

const DRIZZLE: Omit<Suite, "name"> = {
  checkout: "drizzle-orm",
  root: "integration-tests",
  files: [
    "tests/sqlite/libsql-http.test.ts",
    "tests/sqlite/libsql-batch.test.ts",
    "tests/relational/turso.test.ts",
  ],
  packages: ["@libsql/client@0.18.0", "async-retry@1", "dotenv@17"],
  env: (endpoint) => ({
    LIBSQL_REMOTE_URL: `http://${endpoint}`,
    LIBSQL_URL: `http://${endpoint}`,
  }),
  replaced: { "~/common": "tests/common.ts", "~/utils": "tests/utils.ts" },
};

export const SUITES: readonly Suite[] = [
  {
    name: "libSQL's client",
    checkout: "libsql-client-ts",
    root: "packages/libsql-client",
    files: ["src/__tests__/client.test.ts"],
    packages: ["@libsql/client@0.18.0"],
    // "test_v2" skips the WebSocket tests, which the suite runs for version 3.
    env: (endpoint) => ({ URL: `http://${endpoint}`, SERVER: "test_v2" }),
    replaced: { "@jest/globals": "globals.ts", "../node.js": "@libsql/client" },
  },
  {
    name: "Kysely",
    checkout: "kysely",
    root: ".",
    files: ["test/node/src/*.test.ts"],
    packages: [
      ...["chai@5", "chai-as-promised@8", "sinon@20", "pathe@2", "tsx@4"],
      ...["pg@8", "pg-cursor@2", "mysql2@3", "tarn@3", "tedious@19", "@electric-sql/pglite@0.3"],
      "prototype-pollution-vulnerable-lodash.merge-dont-upgrade@npm:lodash.merge@4.6.1",
    ],
    env: () => ({ DIALECTS: "sqlite" }),
    replaced: { "/dist/index.js": "kysely.ts", kysely: "src/index.ts" },
  },
  {
    name: "Drizzle",
    ...DRIZZLE,
    replaced: {
      ...DRIZZLE.replaced,
      "drizzle-orm/libsql": "drizzle.ts",
      "drizzle-orm/libsql/http": "drizzle.ts",
      "@libsql/client": "drizzle.ts",
      "@libsql/client/http": "drizzle.ts",
    },
  },
  { name: "Drizzle through libSQL", ...DRIZZLE },
];
