/** Reads the files that an operator may have edited, with a shell as the control for node.env. */

import { execFileSync } from "node:child_process";
import { expect, test } from "vitest";
import {
  environmentLine,
  parseEnvironment,
  settingsText,
} from "../../src/deploy/folder/settings-files.ts";

const parse = (text: string) => parseEnvironment(text, "node.env");
const inShell = (text: string) =>
  execFileSync("sh", ["-c", `${text}\nprintf %s "$A"`], { encoding: "utf8", env: {} });

test.each([
  ["A=1=db-1:4001,2=[::1]:4001", "1=db-1:4001,2=[::1]:4001"],
  ["A=a#b", "a#b"],
  ["A=#b", "#b"],
  ["A=s3://bucket/~shop?region=eu", "s3://bucket/~shop?region=eu"],
  ["A=/données", "/données"],
  ["A=", ""],
  [" \tA=b \t", "b"],
  ["A='a # $b \"c\" & `d`'", 'a # $b "c" & `d`'],
  ['A="it\'s # \\$1"', "it's # $1"],
  ["# A=1 'x\n\n  # indented\nA=2\nA=3", "3"],
  // As 0.3.0 and 0.4.0 wrote a directory with a quote or a backslash.
  ["A='/o'\\''neil'", "/o'neil"],
  ["A='/a\\b'", "/a\\b"],
  ["A='/a'\\\\'b'", "/a\\b"],
])("the line %j has the value that a shell gives it", (text, value) => {
  expect(inShell(text)).toBe(value);
  expect(parse(text)).toEqual({ A: value });
});

test.each([
  ["A=secret # why", "has a comment after the value"],
  ['A="secret"  # why', "has a comment after the value"],
  ["A=secret two", "has a space outside quotes"],
  ["A= secret", "has a space outside quotes"],
  ["A =secret", "has a space before the ="],
  ["export A=secret", 'starts with "export"'],
  ["A=$secret", "has a $ outside single quotes"],
  ['A="x$secret"', "has a $ outside single quotes"],
  ["A=`secret`", "has a ` outside single quotes"],
  ["A=secret\\", "has a backslash"],
  ['A="secret\\n"', "has a backslash"],
  ["A='secret", "has quotes that do not enclose the whole value"],
  ["A=a'secret'", "has quotes that do not enclose the whole value"],
  ['A="a"secret', "has quotes that do not enclose the whole value"],
  ["A=~/secret", "has a ~ outside quotes"],
  ["A=/a:~/secret", "has a ~ outside quotes"],
  ["A=a&secret", "has a & outside quotes"],
  ["A=a;secret", "has a ; outside quotes"],
  ["A=a\rB=secret", "has a control character"],
  ["# why\rA=secret", "has a carriage return without a line feed"],
  ["# secret \\", "is a comment that ends with a backslash"],
  ["; secret", "is not an assignment"],
  ["1A=secret", "is not an assignment"],
  ["secret", "is not an assignment"],
])("the line %j is refused with its number and cause, but without its value", (line, cause) => {
  const read = () => parse(`B=1\n\n${line}\nC=2\n`);
  expect(read).toThrow(`line 3 of node.env ${cause}`);
  expect(read).not.toThrow("secret");
});

test.each(["plain", "", "a b#c", "~/$x`y`", 'o\'neil \\ "$x" `y`', "tab\tend\\"])(
  "the value %j is written so that it is read back, also by a shell",
  (value) => {
    const line = environmentLine("A", value);
    expect([parse(line)["A"], inShell(line)]).toEqual([value, value]);
  },
);

test("a quote in a value is not written in the form that systemd misreads", () => {
  expect(environmentLine("A", "o'neil")).toBe('A="o\'neil"');
});

test("a BOM and CRLF line ends give the text of a clean file", () => {
  expect(settingsText(Buffer.from("\uFEFFA=é\r\nB=2\r\n"), "file")).toBe("A=é\nB=2\n");
});

test.each([
  ["UTF-16", Buffer.from("\uFEFFA=1", "utf16le")],
  ["UTF-16 without a BOM", Buffer.from("A=1", "utf16le")],
  ["Latin-1", Buffer.from("A=é", "latin1")],
])("a file in %s is refused for its encoding", (_name, bytes) => {
  expect(() => settingsText(bytes, "file")).toThrow("file is not text in UTF-8");
});
