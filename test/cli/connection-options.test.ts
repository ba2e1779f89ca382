import { Command } from "commander";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import {
  clientOptions,
  connectionFlags,
  connectionOptions,
  databaseOptions,
} from "../../src/cli/connection-options.ts";
import { runProgram } from "../../src/cli/program.ts";
import { createToken } from "../../src/tls/token.ts";

const TOKEN = createToken();
const URL = `balsa://:${TOKEN}@a,b?tls.ca=ca&deadlineMs=5&discover=false`;

beforeEach(() => {
  for (const name of Object.keys(process.env)) {
    if (name.startsWith("BALSA_")) vi.stubEnv(name, undefined);
  }
});
afterEach(() => vi.unstubAllEnvs());

function optionsOf(env: { readonly [name: string]: string }, ...argv: string[]) {
  for (const [name, value] of Object.entries(env)) vi.stubEnv(name, value);
  const command = connectionOptions(new Command(), "", 1).action(() => {});
  return clientOptions(command.parse(argv, { from: "user" }).opts());
}

test("BALSA_URL and --url set the client options", () => {
  const options = {
    endpoints: ["a:4001", "b:4001"],
    tls: { ca: "ca" },
    token: TOKEN,
    deadlineMs: 5,
    longRunning: true,
    discover: false,
  };
  expect(optionsOf({}, "--url", URL)).toEqual(options);
  expect(optionsOf({ BALSA_URL: URL })).toEqual(options);
});

test("a suggested command repeats the given flags but omits the token", () => {
  const flagsOf = (...argv: string[]) => {
    const program = new Command().enablePositionalOptions();
    const command = connectionOptions(program.command("sql"), "", 1).action(() => {});
    program.parse(["sql", ...argv], { from: "user" });
    return connectionFlags(command);
  };
  expect(flagsOf("--endpoints=a:1,b:2", "--tls-ca", "my ca")).toBe(
    " --endpoints a:1,b:2 --tls-ca 'my ca'",
  );
  expect(flagsOf("--url", "balsa://a?discover=false")).toBe(" --url 'balsa://a?discover=false'");
  expect(flagsOf("--url", URL)).toBe(" --url URL");
});

test("--database overrides the path of BALSA_URL, must agree with --url, and is repeated in a suggested command", () => {
  const parse = (...argv: string[]) => {
    const program = new Command().enablePositionalOptions();
    const command = databaseOptions(program.command("sql"), "", 1).action(() => {});
    program.parse(["sql", ...argv], { from: "user" });
    return [clientOptions(command.opts()).database, connectionFlags(command)];
  };
  vi.stubEnv("BALSA_URL", "balsa://a/acme");
  expect(parse()).toEqual(["acme", ""]);
  expect(parse("--database", "beta")).toEqual(["beta", " --database beta"]);
  expect(() => parse("--url", "balsa://a/acme", "--database", "beta")).toThrow(
    "--url and --database differ",
  );
});

test.each([
  [["status", "--url", "balsa://a/acme"], 'cannot be limited to the database "acme"'],
  [["database", "drop", "beta", "--yes", "--url", "balsa://a/acme"], "remove the path from --url"],
  [["migrate", "--all", "--url", "balsa://a/acme"], "--all cannot be limited"],
  [["migrate", "up", "--all", "--dry-run"], "cannot be used with"],
  [["migrate", "up", "--prefix", "a"], "--prefix requires --all"],
  [["migrate"], "Usage: balsa migrate [options] [command]"],
  [["migrate", "--database", "acme"], "Usage: balsa migrate [options] [command]"],
  [["sql", "SELECT 1", "--database", ""], "is not a database name"],
])("balsa %j is a usage error, and does not fall back to main", async (argv, message) => {
  let err = "";
  const add = (more: string) => {
    err += more;
  };
  expect(await runProgram(argv, { out: add, err: add })).toBe(2);
  expect(err).toContain(message);
});

test("a flag overrides its part of BALSA_URL and keeps the TLS settings", () => {
  expect(optionsOf({ BALSA_URL: URL }, "--endpoints", "c:1")).toMatchObject({
    endpoints: ["c:1"],
    tls: { ca: "ca" },
  });
});

test("--url overrides environment variables, which fill in the remaining options", () => {
  const env = { BALSA_ENDPOINTS: "c:1", BALSA_TLS_CA: "ca", BALSA_TOKEN: TOKEN };
  expect(optionsOf(env, "--url", "balsa://a")).toMatchObject({
    endpoints: ["a:4001"],
    tls: { ca: "ca" },
    token: TOKEN,
  });
});

test.each<[string, { readonly [name: string]: string }, string[]]>([
  ["--url and --endpoints differ", {}, ["--url", URL, "--endpoints", "c:1"]],
  ["BALSA_URL and BALSA_ENDPOINTS differ", { BALSA_URL: URL, BALSA_ENDPOINTS: "c:1" }, []],
  ["BALSA_URL and BALSA_TLS_CA differ", { BALSA_URL: URL, BALSA_TLS_CA: "other" }, []],
  ["BALSA_URL and BALSA_TOKEN differ", { BALSA_URL: URL, BALSA_TOKEN: createToken() }, []],
  ["URL is empty", { BALSA_URL: "" }, []],
])("a command refuses to guess which cluster to use: %s", (message, env, argv) => {
  expect(() => optionsOf(env, ...argv)).toThrow(message);
});

test.each([
  ["$"],
  ["status", "$"],
  ["status", "--url", "$"],
  ["status", "--json", "--endpoints", "$"],
  ["status", "--uri=$"],
  ["status", "--endpoints", "$"],
  ["status", "--tls-ca", "$"],
  ["status", "--deadline-ms", "$"],
  ["import", "$", "--node", "1=made"],
  ["status", "--help"],
])("balsa %s %s does not print a URL's secrets", async (...words) => {
  const urls = [
    `balsa://:${TOKEN}@a`,
    "balsa://app:hunter2@a",
    "balsa://app:hunter2,hunter2@a",
    "balsa://a?password=hunter2",
  ];
  for (const url of urls) {
    let text = "";
    const add = (more: string) => {
      text += more;
    };
    if (words.includes("--help")) vi.stubEnv("BALSA_URL", url);
    await runProgram(
      words.map((word) => word.replace("$", url)),
      { out: add, err: add },
    );
    expect(text).not.toBe("");
    expect(text).not.toMatch(new RegExp(`${TOKEN.slice(6)}|hunter2`));
  }
});
