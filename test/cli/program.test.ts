/** The command line without a cluster: help, usage errors and exit statuses. */

import { existsSync, mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Command } from "commander";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import manifest from "../../package.json" with { type: "json" };
import { completeOptions, define as defineServe } from "../../src/cli/commands/serve.ts";
import { connectionOptions } from "../../src/cli/connection-options.ts";
import { openOutput } from "../../src/cli/output.ts";
import { runProgram } from "../../src/cli/program.ts";
import { CliError, deadlineHint, EXIT, startHint } from "../../src/cli/result.ts";
import { BalsaError } from "../../src/model/errors.ts";

async function runOn(isTerminal: boolean, ...argv: string[]) {
  let out = "";
  let err = "";
  const output = {
    out: (text: string) => {
      out += text;
    },
    err: (text: string) => {
      err += text;
    },
  };
  const status = await runProgram(argv, output, isTerminal);
  return { status, out, err };
}

const run = (...argv: string[]) => runOn(false, ...argv);

/** A valid set of arguments, from which each test removes or breaks one. */
const NODE = {
  "--id": "1",
  "--dir": "/nonexistent/never-made",
  "--listen": "127.0.0.1:4001",
  "--peers": "1=127.0.0.1:4001,2=127.0.0.1:4002,3=127.0.0.1:4003",
};

const serveWith = (changes: { readonly [flag: string]: string | null }) => {
  const flags = Object.entries<string | null>({ ...NODE, ...changes });
  return run("serve", ...flags.flatMap(([flag, value]) => (value === null ? [] : [flag, value])));
};

beforeEach(() => {
  for (const name of Object.keys(process.env)) {
    if (name.startsWith("BALSA_")) vi.stubEnv(name, undefined);
  }
});
afterEach(() => vi.unstubAllEnvs());

describe("help", () => {
  test.each([
    [[]],
    [["serve"]],
    [["cluster"]],
    [["status"]],
    [["sql"]],
    [["member", "add"]],
    [["transfer"]],
  ])("balsa %j --help prints the help to standard output with status 0", async (command) => {
    const { status, out, err } = await run(...command, "--help");
    expect(status).toBe(EXIT.ok);
    expect(err).toBe("");
    expect(out).toMatch(/^Usage: balsa/);
    if (command.length > 0) expect(out).toMatch(/env:\s+BALSA_/);
  });

  test("balsa help NAME prints the help of a command", async () => {
    const help = await run("help", "sql");
    expect(help).toEqual(await run("sql", "--help"));
    expect(help.out).toMatch(/--consistency/);
  });

  test("balsa --help explains the exit status", async () => {
    expect((await run("--help")).out).toMatch(
      /Exit status: 0 success, 1 failure, 2 usage error, 3/,
    );
  });

  test("-h is the same as --help", async () => {
    expect(await run("-h")).toEqual(await run("--help"));
    expect(await run("member", "add", "-h")).toEqual(await run("member", "add", "--help"));
  });

  test.each(["--version", "-v"])("balsa %s prints the package version", async (flag) => {
    const { status, out } = await run(flag);
    expect({ status, out }).toEqual({ status: EXIT.ok, out: `${manifest.version}\n` });
  });
});

describe("usage errors", () => {
  test.each<[string[], RegExp]>([
    [[], /Usage: balsa/],
    [["stauts"], /unknown command 'stauts'[\s\S]*Did you mean status/],
    [["backup"], /balsa export FILE .* balsa serve --archive/],
    [["export", "-v", "copy.db"], /unknown option '-v'/],
    [["status", "--jsn"], /unknown option '--jsn'[\s\S]*Did you mean --json/],
    [
      ["status", "--endpoints", "here"],
      /'--endpoints <list>' .*Expected HOST:PORT, .* but got "here"/,
    ],
    [["status", "extra"], /too many arguments/],
    [["sql"], /missing required argument 'sql'/],
    [["sql", "SELECT 1", "--consistency", "strong"], /linearizable, session, stale/],
    [["sql", "SELECT 1", "--deadline-ms", "soon"], /"soon" is not a whole number/],
    [["sql", " ; -- nothing"], /contains no SQL statement/],
    [["cluster", "--nodes", "0"], /"0" is not a whole number from 1 to 9/],
    [["member"], /Usage: balsa member/],
    [["member", "add", "--id", "4"], /required option '--address /],
    [["member", "add", "--address", "a:1"], /required option '--id /],
    [["member", "remove", "--id", "0"], /"0" is not a whole number from 1/],
    [["transfer", "--to", "x"], /"x" is not a whole number from 1/],
    [["cluster", "--port", "70000"], /is not a whole number from 1 to 65527/],
    [["setting", "foreign_keys", "maybe"], /'maybe' is invalid .* Allowed values are on and off/],
    [["recover", "--dir", "/nonexistent"], /Writes that only other nodes have are lost.* --yes/],
  ])("balsa %j exits with status 2 and explains the mistake", async (argv, message) => {
    const { status, out, err } = await run(...argv);
    expect({ status, out }).toEqual({ status: EXIT.usage, out: "" });
    expect(err).toMatch(message);
  });

  test.each(Object.keys(NODE))(
    "balsa serve without %s exits with status 2 and names the option",
    async (flag) => {
      const { status, err } = await serveWith({ [flag]: null });
      expect(status).toBe(EXIT.usage);
      expect(err).toContain(`${flag} is missing`);
    },
  );

  test.each([
    ["BALSA_DIR", "/var/lib/balsa", "--id, --listen, --peers are missing"],
    ["BALSA_INSECURE", "1", "--id, --dir, --listen, --peers are missing"],
    ["BALSA_ARCHIVE", "s3://backup", "--id, --dir, --listen, --peers are missing"],
  ])("balsa serve with only %s does not start a development node", async (name, value, message) => {
    vi.stubEnv(name, value);
    const { status, err } = await run("serve");
    expect(status).toBe(EXIT.usage);
    expect(err).toContain(`${message}. Because ${name} is set`);
  });

  test.each([
    ["--id", "zero", /"zero" is not a whole number from 1/],
    ["--listen", "127.0.0.1", /Expected HOST:PORT, .* but got "127.0.0.1"/],
    ["--listen", "127.0.0.1:0", /Expected HOST:PORT, .* but got "127.0.0.1:0"/],
    ["--peers", "1=a:1,1=b:1", /Node 1 is listed twice/],
    ["--heartbeat-ms", "5", /from 10 to 10000/],
    ["--read-lease", "no", /on, off/],
    ["--max-request-bytes", "much", /"much" is not a whole number/],
    ["--max-request-bytes", "20000000", /from 1 to 8323072/],
    ["--log-level", "loud", /debug, info, warn, error, silent/],
  ])(
    "balsa serve %s %s exits with status 2 and explains the mistake",
    async (flag, value, message) => {
      const { status, err } = await serveWith({ [flag]: value });
      expect(status).toBe(EXIT.usage);
      expect(err).toMatch(message);
    },
  );

  test("balsa serve rejects an advertised address that clients cannot connect to", async () => {
    const { "--id": id, "--dir": dir } = NODE;
    const open = ["--listen", "0.0.0.0:4001", "--insecure", "--join"];
    const { status, err } = await run("serve", "--id", id, "--dir", dir, ...open);
    expect(status).toBe(EXIT.usage);
    expect(err).toMatch(/no other node can connect to 0.0.0.0:4001: set --advertise/);
  });
});

test("a timeout error mentions --deadline-ms", () => {
  const late = new BalsaError("DEADLINE_EXCEEDED", "no answer after 10 ms");
  expect(deadlineHint(new CliError(EXIT.failed, "line 1", late))).toMatch(/--deadline-ms/);
  expect(
    deadlineHint(new BalsaError("DEADLINE_EXCEEDED", "see --read-deadline-ms")),
  ).toBeUndefined();
});

test("balsa serve without options starts a single node on loopback and prints a notice", () => {
  const command = new Command();
  const err = vi.fn();
  defineServe(
    command,
    openOutput({ out: err, err }, { isJson: false, isTerminal: false, onShow() {} }),
    () => {},
  );
  command.action(() => {}).parse(["--log-level", "warn"], { from: "user" });
  expect(completeOptions(command, { err })).toMatchObject({
    id: 1,
    listen: "127.0.0.1:4001",
    peers: new Map([[1, "127.0.0.1:4001"]]),
    logLevel: "warn",
  });
  expect(err.mock.calls.join()).toMatch(/single development node.*balsa-data/);
});

test.each<[string[], string, RegExp]>([
  [["status", "--nope"], "USAGE", /^unknown option '--nope'/],
  [["stauts"], "USAGE", /^unknown command 'stauts'/],
  [["sql"], "USAGE", /^missing required argument/],
  [["restore"], "USAGE", /^specify the point/],
  [["export", "/nonexistent/a.db"], "FAILED", /^the directory \/nonexistent does not exist/],
  [["status", "--endpoints", "127.0.0.1:1"], "UNAVAILABLE", /^no node is responding/],
  [
    ["sql", "SELECT 1", "--endpoints", "127.0.0.1:1", "--deadline-ms", "20"],
    "DEADLINE_EXCEEDED",
    /after 20 ms/,
  ],
])("balsa %j --json prints its error as one line of JSON", async (argv, code, message) => {
  const { status, err } = await run(...argv, "--json");
  expect(status).not.toBe(EXIT.ok);
  expect(err.split("\n")).toHaveLength(2);
  expect(JSON.parse(err)).toMatchObject({
    error: { code, message: expect.stringMatching(message) },
  });
});

test.each<[string[], string[]]>([
  [["s"], ["serve", "shell", "sql", "status", "statements", "shards", "setting"]],
  [["help", "va"], ["vacuum"]],
  [["archive", "d"], ["drill"]],
  [["member", "add", "--le"], ["--learner"]],
  [
    ["sql", "--consistency", "s"],
    ["session", "stale"],
  ],
  [["sql", "--consistency", "=", "st"], ["stale"]],
  [["sql", "--consistency=st"], ["--consistency=stale"]],
  [
    ["completion", ""],
    ["bash", "zsh", "fish"],
  ],
  [["export", "--deadline-ms", "3", ""], []],
])("the words %j complete to %j", async (words, expected) => {
  const { out } = await run("__complete", ...words);
  expect(out.match(/^\S+/gm) ?? []).toEqual(expected);
});

describe("environment variables", () => {
  test("an environment variable sets an option, and a flag overrides it", async () => {
    vi.stubEnv("BALSA_LISTEN", "nowhere");
    const fromEnvironment = await serveWith({ "--listen": null });
    expect(fromEnvironment.status).toBe(EXIT.usage);
    expect(fromEnvironment.err).toMatch(/from env 'BALSA_LISTEN' is invalid.*"nowhere"/);

    vi.stubEnv("BALSA_LISTEN", "127.0.0.1:9");
    vi.stubEnv("BALSA_HEARTBEAT_MS", "1");
    expect((await serveWith({})).err).toMatch(/from env 'BALSA_HEARTBEAT_MS'/);
  });
});

describe("a node on a non-loopback address", () => {
  test("balsa serve rejects a non-loopback address without --insecure", async () => {
    for (const flag of ["--listen", "--advertise"]) {
      const { status, err } = await serveWith({ [flag]: "192.0.2.1:4001" });
      expect(status).toBe(EXIT.failed);
      expect(err).toMatch(/^balsa: REFUSED: .*192.0.2.1:4001.*--insecure/);
    }
  });

  test("balsa serve rejects a non-loopback address with BALSA_INSECURE=0", async () => {
    vi.stubEnv("BALSA_INSECURE", "0");
    expect((await serveWith({ "--listen": "192.0.2.1:4001" })).err).toMatch(/REFUSED/);
  });

  test("balsa serve accepts a non-loopback address with BALSA_INSECURE=1", async () => {
    vi.stubEnv("BALSA_INSECURE", "1");
    vi.stubEnv("BALSA_DIR", "/proc/self/nowhere");
    const { status, err } = await serveWith({ "--listen": "192.0.2.1:4001", "--dir": null });
    expect(status).toBe(EXIT.failed);
    expect(err).toMatch(/cannot create the data directory \/proc\/self\/nowhere/);
  });
});

describe("without a cluster", () => {
  /** An unused port in the reserved range. */
  const absent = ["--endpoints", "127.0.0.1:1", "--deadline-ms", "300"];

  test("balsa status lists an unreachable node and exits with status 3", async () => {
    const { status, out, err } = await run("status", ...absent);
    expect(status).toBe(EXIT.noCluster);
    expect(out).toMatch(/-\s+127.0.0.1:1\s+no answer: UNAVAILABLE/);
    expect(err).toBe("balsa: no node is responding at 127.0.0.1:1\n");
  });

  test("balsa status --json includes the error for an unreachable node", async () => {
    const { status, out } = await run("status", "--json", ...absent);
    expect(status).toBe(EXIT.noCluster);
    const [node] = JSON.parse(out).nodes;
    expect(node).toMatchObject({ endpoint: "127.0.0.1:1", error: { code: "UNAVAILABLE" } });
  });

  test.each(["SELECT 1", "CREATE TABLE t (a)"])(
    "balsa sql %j exits with status 3 when no node responds",
    async (sql) => {
      const { status, out, err } = await run("sql", sql, ...absent);
      expect({ status, out }).toEqual({ status: EXIT.noCluster, out: "" });
      expect(err).toMatch(/gave up after 300 ms; .*127.0.0.1:1: connection refused/);
    },
  );

  test("a command suggests balsa cluster only when it used the default endpoints", () => {
    const hintOf = (...argv: string[]) => {
      return startHint(connectionOptions(new Command(), "", 1).parse(argv, { from: "user" }));
    };
    expect(hintOf()).toMatch(/^\nTo start a cluster on this machine, run: .*balsa cluster$/);
    expect(hintOf("--endpoints", "127.0.0.1:4001")).toBeUndefined();
    vi.stubEnv("BALSA_ENDPOINTS", "127.0.0.1:4001");
    expect(hintOf()).toBeUndefined();
  });
});

test("balsa import reports a missing file and creates nothing", async () => {
  const argv = ["import", "none.db", "--node", "1=made"];
  const dir = mkdtempSync(join(tmpdir(), "balsa-missing-"));
  const before = process.cwd();
  try {
    process.chdir(dir);
    const { status, err } = await run(...argv);
    expect({ status, err }).toEqual({
      status: EXIT.failed,
      err: `balsa: the file ${argv[1]} does not exist\n`,
    });
    expect(readdirSync(dir)).toEqual([]);
  } finally {
    process.chdir(before);
    rmSync(dir, { recursive: true });
  }
});

test("balsa serve without --peers does not create a directory", async () => {
  const dir = join(tmpdir(), `balsa-never-${process.pid}`);
  await serveWith({ "--peers": null, "--dir": dir });
  expect(existsSync(dir)).toBe(false);
});
