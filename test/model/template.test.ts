import { expect, test } from "vitest";
import { SqlFragment, type TemplateValue } from "../../src/model/template.ts";

const sql = (strings: TemplateStringsArray, ...values: TemplateValue[]) =>
  new SqlFragment(strings, values);
const attack = "'; DROP TABLE t; --";

test.each<[SqlFragment, string, unknown[]]>([
  [sql`SELECT ${attack}, '?', ${null} -- :a`, "SELECT ?, '?', ? -- :a", [attack, null]],
  [sql`a IN (${[1, 2]}) OR b not in ${[3]}`, "a IN (?, ?) OR b not in (?)", [1, 2, 3]],
  [sql`a IN (${[]}) OR b IN (${1})`, "a IN () OR b IN (?)", [1]],
  [sql`${1} ${sql`AND ${2}${sql``}`} ${3}`, "?  AND ?    ?", [1, 2, 3]],
  [sql`DELETE FROM t ${sql`-- all?`} WHERE a`, "DELETE FROM t  -- all?\n WHERE a", []],
  [sql`1 -${sql`-1`}`, "1 - -1 ", []],
  [sql`ORDER BY ${sql`name`} LIMIT 1, ${1}`, "ORDER BY  name  LIMIT 1, ?", [1]],
  [sql`ORDER BY max(a, ${1}), abs(${2})`, "ORDER BY max(a, ?), abs(?)", [1, 2]],
  [sql`SELECT f(a ORDER BY b), ${1}, c`, "SELECT f(a ORDER BY b), ?, c", [1]],
  [sql`GROUP BY a UNION SELECT b, ${1}`, "GROUP BY a UNION SELECT b, ?", [1]],
  [sql`ORDER BY ${1} = id`, "ORDER BY ? = id", [1]],
  [sql`VALUES ${[[1, attack], [2, null]]}`, "VALUES (?, ?), (?, ?)", [1, attack, 2, null]],
  [sql`SET ${[sql`a = ${1}`, sql`b = ${2}`]}`, "SET  a = ? , b = ? ", [1, 2]],
  [sql`a IN ${[sql`b`, sql`c`]} ORDER BY ${[sql`d`]}`, "a IN ( b , c ) ORDER BY  d ", []],
])("template %# binds its values", (fragment, text, args) => {
  expect({ ...fragment }).toEqual({ sql: text, args });
});

test.each<[() => unknown, RegExp]>([
  [() => sql`a LIKE '%${"x"}%'`, /value 1 .* inside quotes/],
  [() => sql`SELECT ${1}, "${"x"}"`, /value 2 .* inside quotes/],
  [() => sql`SELECT [${"x"}]`, /inside quotes/],
  [() => sql`SELECT '${sql`a`}'`, /inside quotes/],
  [() => sql`SELECT 1 -- ${1}`, /a comment/],
  [() => sql`SELECT /* ${1} */ ?`, /a comment/],
  [() => sql`SELECT ${1}0`, /a number/],
  [() => sql`a /* b`, /ends inside/],
  [() => sql`a = 'b`, /ends inside/],
  [() => sql`SELECT ?1, ${1}`, /contains a parameter/],
  [() => sql`SELECT :a`, /contains a parameter/],
  [() => sql`SELECT '\1'`, /escape sequence/],
  [() => sql`SELECT ${undefined as never}`, /undefined; pass null/],
  [() => sql`a IN ${new Array(1)}`, /contains undefined/],
  [() => sql`VALUES (${[1, 2]})`, /array, which can only follow IN/],
  [() => sql`a IN (${[1]}, 2)`, /array/],
  [() => sql`ORDER BY ${"name"}`, /constant, not a column/],
  [() => sql`ORDER BY v IS NULL, ${"name"}`, /constant, not a column/],
  [() => sql`ORDER BY max(a, b) DESC, (${"name"}) LIMIT 1`, /constant, not a column/],
  [() => sql`GROUP BY a, ${"name"} UNION SELECT 1`, /constant, not a column/],
  [() => sql`OVER (ORDER BY a, ${"name"} ROWS 1 PRECEDING)`, /constant, not a column/],
  [() => sql`ORDER BY ${"name"} DESC`, /constant, not a column/],
  [() => sql("SELECT 1" as never), /is a tag/],
  [() => sql(["SELECT 1"] as never), /is a tag/],
  [() => sql`VALUES ${[]}`, /at least one row/],
  [() => sql`VALUES ${[1, 2]}`, /each an array/],
  [() => sql`DELETE FROM t ${[]}`, /one or more templates/],
])("invalid template %# is rejected with a helpful message", (make, message) => {
  expect(make).toThrow(expect.objectContaining({ code: "INVALID_ARGUMENT" }));
  expect(make).toThrow(message);
});
