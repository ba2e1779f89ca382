/** Tests address parsing and loopback detection. */

import { describe, expect, test } from "vitest";
import { BalsaError } from "../../src/model/errors.ts";
import { checkExposure, formatAddress, isLoopback, parseAddress } from "../../src/rpc/addresses.ts";

describe("an address", () => {
  test.each([
    ["127.0.0.1:4001", { host: "127.0.0.1", port: 4001 }],
    ["db-1.example:65535", { host: "db-1.example", port: 65_535 }],
    ["[::1]:0", { host: "::1", port: 0 }],
    ["[fe80::1%eth0]:4001", { host: "fe80::1%eth0", port: 4001 }],
  ])("the address %s survives being parsed and formatted", (text, address) => {
    expect(parseAddress(text)).toEqual(address);
    expect(formatAddress(address)).toBe(text);
  });

  test.each([
    "",
    "host",
    "host:",
    ":4001",
    "::1:4001",
    "host:65536",
    "host:-1",
    "a b:1",
    "host:1 ",
  ])("the address %j is rejected with an example of the correct format", (text) => {
    expect(() => parseAddress(text)).toThrow(/expected HOST:PORT, such as 127.0.0.1:4001/);
  });
});

describe("exposure", () => {
  test.each([
    ["127.0.0.1", true],
    ["127.8.9.10", true],
    ["localhost", true],
    ["::1", true],
    ["::ffff:127.0.0.1", true],
    ["0.0.0.0", false],
    ["::", false],
    ["10.0.0.1", false],
    ["127.example.org", false],
    ["db-1", false],
  ])("isLoopback(%j) returns %s", (host, expected) => {
    expect(isLoopback(host)).toBe(expected);
  });

  const inside = { host: "127.0.0.1", port: 1 };
  const outside = { host: "10.0.0.1", port: 1 };

  test.each([
    ["listen", { listen: outside, advertise: inside }],
    ["advertise", { listen: inside, advertise: outside }],
  ])("a node without TLS needs --insecure to %s on a non-loopback address", (what, addresses) => {
    const refused = () => checkExposure({ ...addresses, insecure: false });
    expect(refused).toThrow(BalsaError);
    expect(refused).toThrow(
      new RegExp(`refusing to ${what} on 10.0.0.1:1.*balsa cert.*--insecure`),
    );
    expect(() => checkExposure({ ...addresses, insecure: true })).not.toThrow();
  });

  test("loopback addresses do not require --insecure", () => {
    expect(() =>
      checkExposure({ listen: inside, advertise: inside, insecure: false }),
    ).not.toThrow();
  });
});
