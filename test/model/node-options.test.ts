/** Tests that every interface of a node follows the table of options. */

import { Command } from "commander";
import { expect, onTestFinished, test, vi } from "vitest";
import { completeOptions, define } from "../../src/cli/commands/serve.ts";
import type { Output } from "../../src/cli/result.ts";
import { checkEmbeddedOptions } from "../../src/embedded/embedded-options.ts";
import { OPTION_LIST } from "../../src/model/node-options.ts";
import { checkOptions } from "../../src/node/config.ts";
import { checkSettings, toNodeOptions } from "../../src/server/node-settings.ts";

const IDENTITY = { id: 1, dir: "data", listen: "127.0.0.1:4001", join: true };
const ARGS = ["--id", "1", "--dir", "data", "--listen", IDENTITY.listen, "--join"];

function configOfServe(args: string[], env: Record<string, string> = {}) {
  for (const [name, value] of Object.entries(env)) vi.stubEnv(name, value);
  onTestFinished(() => void vi.unstubAllEnvs());
  const command = new Command().exitOverride().configureOutput({ writeErr: () => {} });
  define(command, {} as Output, () => {});
  command.action(() => {}).parse([...ARGS, ...args], { from: "user" });
  const options = toNodeOptions(completeOptions(command, { err: () => {} }));
  return checkOptions({ ...options, advertise: IDENTITY.listen }, "test");
}

const NUMERIC = OPTION_LIST.flatMap(({ type, scope, ...option }) =>
  scope === "setting" && "min" in type ? [{ ...option, ...type }] : [],
);

test.for(NUMERIC)("$name has the same effect and range everywhere", (option) => {
  const { name, long, variable, limit, max } = option;
  const given = (value: number) => (limit ? { limits: { [limit]: value } } : { [name]: value });
  const embedded = { ...IDENTITY, advertise: IDENTITY.listen, peers: new Map(), ...given(max) };
  const value = option.default === max ? max - 1 : max;
  const expected = checkOptions({ ...embedded, ...given(value) }, "test");
  expect(expected).not.toEqual(configOfServe([]));
  expect(configOfServe([`${long}`, `${value}`])).toEqual(expected);
  expect(configOfServe([], { [`${variable}`]: `${value}` })).toEqual(expected);
  expect(() => checkSettings({ [`${variable}`]: `${max}` })).not.toThrow();
  expect(() => checkEmbeddedOptions(embedded)).not.toThrow();

  const beyond = `${max + 1}`;
  expect(() => configOfServe([`${long}`, beyond])).toThrow(`${max}`);
  expect(() => checkSettings({ [`${variable}`]: beyond })).toThrow(`${max}`);
  expect(() => checkSettings({ [`${variable}`]: "" })).toThrow(`${max}`);
  expect(() => checkEmbeddedOptions({ ...embedded, ...given(max + 1) })).toThrow(`${max}`);
});

test("the lease is off by default, and a flag overrides its variable", () => {
  expect(configOfServe([]).readLease).toBe(false);
  expect(configOfServe([], { BALSA_READ_LEASE: "on" }).readLease).toBe(true);
  expect(configOfServe(["--read-lease", "off"]).readLease).toBe(false);
});

test("the heartbeat's default follows a short election timeout", () => {
  expect(configOfServe([]).heartbeatMs).toBe(200);
  expect(configOfServe(["--election-ms", "100"]).heartbeatMs).toBe(40);
});

test("a variable for a flag without a value refuses a word that it does not know", () => {
  expect(() => configOfServe([], { BALSA_INSECURE: "0" })).not.toThrow();
  expect(() => configOfServe([], { BALSA_INSECURE: "on" })).toThrow("BALSA_INSECURE is");
});

test("the --join-if-empty of 0.4.0's services is accepted", () => {
  expect(configOfServe(["--join-if-empty"])).toEqual(configOfServe([]));
});
