import { readdirSync } from "node:fs";
import { join } from "node:path";
import { Command } from "commander";
import { afterEach, expect, test, vi } from "vitest";
import { VARIABLES, variableWarnings } from "../../src/model/environment-names.ts";
import { balsa } from "../cli/in-process.ts";

afterEach(() => vi.unstubAllEnvs());

test.each([
  ["BALSA_ARCHIVE_KEY_FILE", "BALSA_ARCHIVE_KEY"],
  ["BALSA_ARCHIVEKEY", "BALSA_ARCHIVE_KEY"],
  ["BALSA_ARCHVIE_KYE", "BALSA_ARCHIVE_KEY"],
  ["BALSA_ENCRYPTION_KEY", "BALSA_ARCHIVE_KEY"],
  ["balsa_archive_key", "BALSA_ARCHIVE_KEY"],
  ["BALSA_ACRHIVE", "BALSA_ARCHIVE"],
  ["BALSA_URI", "BALSA_URL"],
  ["BALSA_DATA_DIR", "BALSA_DIR"],
  ["BALSA_LOCAL_FILE", "BALSA_LOCAL_FILES"],
])("%s causes a warning that suggests %s", (name, meant) => {
  expect(variableWarnings({ [name]: "x" })).toEqual([expect.stringContaining(`mean ${meant}?`)]);
});

test("known variables, unrelated ones and those of Kubernetes' services cause no warning", () => {
  const names = ["ARCHIVE_KEY", "VERSION", "HOME", "SOAK", "SEED", "REPORTER", "TEST_LINKS_OF"];
  const suffixes = ["SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_GRPC", "PORT", "PORT_4001_TCP"];
  for (const service of ["", "ARCHIVE_", "0_"])
    names.push(...[...suffixes, "PORT_4001_TCP_ADDR"].map((suffix) => service + suffix));
  const env = Object.fromEntries(names.map((name) => [`BALSA_${name}`, "tcp://10.0.0.1:4001"]));
  expect(variableWarnings(env)).toEqual([]);
});

test("the variable of every command's option is known", async () => {
  const folder = join(import.meta.dirname, "../../src/cli/commands");
  const variablesOf = (command: Command): string[] => [
    ...command.options.flatMap(({ envVar }) => envVar ?? []),
    ...command.commands.flatMap(variablesOf),
  ];
  const known = VARIABLES.map((name) => `BALSA_${name}`);
  for (const file of readdirSync(folder).filter((name) => name.endsWith(".ts"))) {
    const command = new Command();
    (await import(join(folder, file))).define?.(command);
    expect(known).toEqual(expect.arrayContaining(variablesOf(command)));
  }
});

test("a command warns about a variable that is named after its flag", async () => {
  vi.stubEnv("BALSA_PREFIX", "shop-");
  const { err } = await balsa("migrate", "up", "--prefix", "a");
  expect(err).toContain("BALSA_PREFIX is unknown and has no effect: use --prefix");
});

test("balsa cluster does not take the address of a Kubernetes service for its port", async () => {
  vi.stubEnv("BALSA_PORT", "tcp://10.0.0.1:4001");
  const { err } = await balsa("cluster", "an-argument");
  expect(err).toContain("too many arguments");
});
