import { expect, test } from "vitest";
import { parsePath } from "../../src/libsql/paths.ts";

test.each([
  ["/v2/pipeline", { database: null, endpoint: "pipeline" }],
  ["/db/acme/v3/cursor", { database: "acme", endpoint: "cursor" }],
  ["/db/acme/v3", { database: "acme", endpoint: null }],
  ["/db/v2/v2/pipeline", { database: "v2", endpoint: "pipeline" }],
  ["/db/v2/pipeline", { database: "", endpoint: "pipeline" }],
  ["/db//v2/pipeline", { database: "", endpoint: "pipeline" }],
  ["/db/acme/v3-protobuf", null],
  ["/acme/v2/pipeline", { database: "", endpoint: "pipeline" }],
  ["/db/acme/../v2/pipeline", { database: "", endpoint: "pipeline" }],
])("the path %s is parsed as %j", (path, expected) => {
  expect(parsePath(path)).toEqual(expected);
});
