/** Option value parsers and their error messages. */

import { InvalidArgumentError } from "commander";
import { describe, expect, test } from "vitest";
import { parseEndpoints, parseHostPort, parseInteger, parseTime } from "../../src/cli/options.ts";
import { formatExtension } from "../../src/model/extension.ts";
import { parseExtensions, parsePeers } from "../../src/server/option-text.ts";

describe("addresses", () => {
  test("host names, IPv4 addresses and IPv6 addresses are accepted", () => {
    for (const text of ["127.0.0.1:4001", "db-1.example:65535", "[::1]:4001", "[fe80::1]:1"]) {
      expect(parseHostPort(text)).toBe(text);
    }
  });

  test.each(["", "4001", ":4001", "host", "host:", "host:0", "host:65536", "a b:1", "::1:4001"])(
    "%j is rejected as an address, and the error shows a valid example",
    (text) => {
      expect(() => parseHostPort(text)).toThrow(InvalidArgumentError);
      expect(() => parseHostPort(text)).toThrow(/Expected HOST:PORT, such as 127.0.0.1:4001/);
    },
  );

  test("the error for an invalid endpoint list names the invalid address", () => {
    expect(parseEndpoints("a:1, b:2")).toEqual(["a:1", "b:2"]);
    expect(() => parseEndpoints("a:1,,b:2")).toThrow(/Expected HOST:PORT, .* but got ""/);
  });
});

describe("members", () => {
  test("a list of peers is parsed into ids and addresses", () => {
    const expected = [
      [1, "a:1"],
      [3, "[::1]:2"],
    ];
    expect([...parsePeers("1=a:1,3=[::1]:2")]).toEqual(expected);
  });

  test.each([
    ["a:1", /Expected ID=HOST:PORT, .* but got "a:1"/],
    ["1=a:1=2", /Expected ID=HOST:PORT/],
    ["0=a:1", /"0" is not a whole number from 1/],
    ["1=a:1,1=b:2", /Node 1 is listed twice/],
    ["1=a:1,2=a:1", /a:1 is assigned to two nodes/],
    ["1=a:1,", /Expected ID=HOST:PORT, .* but got ""/],
  ])("%s is rejected as a list of peers", (text, message) => {
    expect(() => parsePeers(text)).toThrow(message);
  });
});

test.each(["-1", "1.5", "", "ten", "0x10", "1e3", "11"])(
  "%j is rejected as an integer from 0 to 10",
  (text) => {
    expect(() => parseInteger(0, 10)(text)).toThrow(/not a whole number from 0 to 10/);
  },
);

test("colon-separated extensions are parsed with their attributes", () => {
  const hash = "0a".repeat(32);
  expect(parseExtensions("/a/b.so", undefined)).toEqual([{ path: "/a/b.so" }]);
  const text = `x#y.so#deterministic,entry=begin_1,sha256=${hash}:/c.so#deterministic`;
  const found = [
    { path: "x#y.so", deterministic: true, entry: "begin_1", sha256: hash },
    { path: "/c.so", deterministic: true },
  ];
  expect(parseExtensions(text, undefined)).toEqual(found);
  expect(parseExtensions("d.so", found)).toEqual([...found, { path: "d.so" }]);
  for (const one of found) expect(parseExtensions(formatExtension(one), [])).toEqual([one]);
  for (const wrong of [
    "",
    "#deterministic",
    "a.so#",
    "a.so#sha256=12",
    "a.so#entry=a-b",
    "a:",
    "a#x",
  ]) {
    expect(() => parseExtensions(wrong, undefined), wrong).toThrow(/^Expected/);
  }
});

test("a time must be a valid ISO 8601 time with a time zone", () => {
  const timeMs = Date.UTC(2026, 11, 18, 14, 5);
  const good = ["2026-12-18T14:05:00Z", "2026-12-18 14:05z", "2026-12-18T19:35:00.000+05:30"];
  for (const text of [...good, "2026-12-18 06:05:00 -0800"]) expect(parseTime(text)).toBe(timeMs);
  const guessed = ["12-25-2026", "2026-12-18", "2026-12-18T14:05:00", "Dec 18 2026 14:05 +0100"];
  const impossible = ["2026-02-30T00:00:00Z", "2026-12-18T24:00:00Z", "2026-12-18T14:05:00+25:00"];
  for (const text of [...guessed, ...impossible]) {
    expect(() => parseTime(text), text).toThrow(InvalidArgumentError);
  }
});
