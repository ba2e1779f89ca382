import { expect, test } from "vitest";
import { type BankOperation, checkSerializable, type Transfer } from "./serializability.ts";

const BALANCES = [100, 100];

/** The history has two transfers of 10, with a read between them. */
const FIRST = operation("a", 0, 10, { seen: [100, 100] });
const READ = operation("b", 11, 20, { seen: [90, 110], place: 1 });
const SECOND = operation("c", 12, 30, { seen: [90, 110] });
const ROWS = [transfer("a"), transfer("c")];

function operation(
  id: string,
  invokedAt: number,
  returnedAt: number,
  { seen, ...rest }: Partial<Omit<BankOperation, "seen">> & { readonly seen: readonly number[] },
): BankOperation {
  const common = {
    id,
    place: null,
    rowid: null,
    outcome: "applied",
    invokedAt,
    returnedAt,
  } as const;
  return { ...common, ...rest, seen: new Map(seen.entries()) };
}

function transfer(id: string): Transfer {
  return { rowid: id === "a" ? 1 : 2, id, source: 0, target: 1, amount: 10 };
}

test("a history of transfers in row order, with a read between them, is serializable", () => {
  checkSerializable(BALANCES, [FIRST, READ, SECOND], ROWS);
  const unknown = { ...SECOND, outcome: "unknown", returnedAt: Number.POSITIVE_INFINITY } as const;
  checkSerializable(BALANCES, [FIRST, READ, unknown], ROWS);
  checkSerializable(BALANCES, [FIRST, READ, unknown], [transfer("a")]);
});

const wrong: readonly [string, readonly BankOperation[], readonly Transfer[], RegExp][] = [
  ["a lost update", [FIRST, { ...SECOND, seen: FIRST.seen }], ROWS, /c has read 100 in account 0/],
  ["a lost transfer", [FIRST, SECOND], [transfer("a")], /c was acknowledged, and it is lost/],
  ["a repeated transfer", [FIRST], [transfer("a"), transfer("a")], /applied twice/],
  ["a transfer that no client made", [FIRST], ROWS, /no client has made transfer c/],
  [
    "a transfer that was applied but reported as failed",
    [FIRST, { ...SECOND, outcome: "not-applied" }],
    ROWS,
    /c was reported as not/,
  ],
  ["a wrong rowid", [FIRST, { ...SECOND, rowid: 1 }], ROWS, /c got the rowid 1, and its row has 2/],
  ["a read of a lost transfer", [{ ...READ, place: 3 }, FIRST], [transfer("a")], /some are lost/],
  [
    "a stale read",
    [FIRST, { ...READ, place: 0, seen: FIRST.seen }],
    [transfer("a")],
    /a took effect after b, which began when it had ended/,
  ],
];

test.each(wrong)("the serializability checker reports %s", (_what, operations, rows, message) => {
  expect(() => checkSerializable(BALANCES, operations, rows)).toThrow(message);
});
