import { expect, test } from "vitest";
import {
  checkEmbeddedOptions,
  type EmbeddedNodeOptions,
} from "../../src/embedded/embedded-options.ts";

const GOOD = { id: 1, dir: "data", listen: "127.0.0.1:1", peers: { 1: "127.0.0.1:1" } };

function optionOf(options: unknown): string {
  try {
    checkEmbeddedOptions(options as EmbeddedNodeOptions);
    return "accepted";
  } catch (error) {
    expect(error).toMatchObject({ name: "BalsaError", code: "INVALID_ARGUMENT" });
    const { facts, message } = error as { facts: { option?: string }; message: string };
    if (facts.option !== undefined) expect(message).toContain(`"${facts.option}"`);
    return facts.option ?? "none named";
  }
}

test("valid options are accepted, with peers as an object or a map", () => {
  expect(optionOf(GOOD)).toBe("accepted");
  expect(optionOf({ ...GOOD, peers: new Map([[1, "127.0.0.1:1"]]) })).toBe("accepted");
  expect(optionOf({ ...GOOD, peers: undefined, join: true, logLevel: "silent" })).toBe("accepted");
});

test.each([
  ["null", null, "none named"],
  ["a list", [], "none named"],
  ["a string", "127.0.0.1:1", "none named"],
  ["no options", {}, "id"],
  ["an id of the wrong type", { ...GOOD, id: "1" }, "id"],
  ["no directory", { id: 1, listen: "127.0.0.1:1" }, "dir"],
  ["no address", { id: 1, dir: "data" }, "listen"],
  ["a misspelled option", { ...GOOD, heartBeatMs: 100 }, "heartBeatMs"],
  ["a boolean for tls", { ...GOOD, tls: true }, "tls"],
  ["a string instead of a number", { ...GOOD, heartbeatMs: "100" }, "heartbeatMs"],
  ["a string instead of a boolean", { ...GOOD, insecure: "no" }, "insecure"],
  ["a list of peers", { ...GOOD, peers: ["127.0.0.1:1"] }, "peers"],
  ["a peer that is not an address", { ...GOOD, peers: { 1: 4001 } }, "peers"],
  ["an unknown log level", { ...GOOD, logLevel: "loud" }, "logLevel"],
  ["a bare extension path", { ...GOOD, extensions: ["vec0.so"] }, "extensions"],
  ["limits of the wrong type", { ...GOOD, limits: 5 }, "limits"],
])("openNode rejects %s and names the invalid option", (_, options, option) => {
  expect(optionOf(options)).toBe(option);
});
