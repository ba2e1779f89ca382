/** Tests the detection of statements that begin or end a transaction or toggle foreign keys. */

import { expect, test } from "vitest";
import { controlOf } from "../../src/model/control-statement.ts";

test.each([
  ["BEGIN", { kind: "begin", isReadOnly: false, isImmediate: false }],
  ["BEGIN TRANSACTION READONLY", { kind: "begin", isReadOnly: true, isImmediate: false }],
  ["-- now\n begin immediate;", { kind: "begin", isReadOnly: false, isImmediate: true }],
  ["END TRANSACTION", { kind: "commit" }],
  ["ROLLBACK", { kind: "rollback" }],
  ["ROLLBACK TO a", { kind: "none" }],
  ["PRAGMA foreign_keys=off", { kind: "keys", isOff: true }],
  ["PRAGMA foreign_keys = 0", { kind: "keys", isOff: true }],
  ["pragma FOREIGN_KEYS(on);", { kind: "keys", isOff: false }],
  ["PRAGMA main.foreign_keys = 'OFF'", { kind: "keys", isOff: true }],
  ["PRAGMA defer_foreign_keys = true", { kind: "defer", isOff: false }],
  ["PRAGMA foreign_keys == ON", { kind: "keys", isOff: false }],
  ["PRAGMA temp.foreign_keys = +1", { kind: "keys", isOff: false }],
  ["PRAGMA foreign_keys = OFF x", { kind: "none" }],
  ["PRAGMA foreign_keys(OFF", { kind: "none" }],
  ["COMMIT to x", { kind: "none" }],
  ["ROLLBACK x", { kind: "none" }],
  ["BEGIN IMMEDIATELY", { kind: "none" }],
  ['ROLLBACK TRANSACTION "to"', { kind: "rollback" }],
  ["PRAGMA foreign_keys", { kind: "none" }],
  ["BEGIN; SELECT 1", { kind: "none" }],
  ["SELECT 'BEGIN'", { kind: "none" }],
])("controlOf classifies %j", (sql, control) => {
  expect(controlOf(sql)).toEqual(control);
});
