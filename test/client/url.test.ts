import { inspect } from "node:util";
import { expect, test } from "vitest";
import { ClusterAdmin, type ConnectOptions, connect } from "../../src/client/index.ts";
import { resolveConnectOptions } from "../../src/client/options/options.ts";
import { formatAppUrl, formatUrl, toConnectOptions } from "../../src/client/options/url.ts";
import { createAuthority } from "../../src/tls/certificate.ts";
import { createToken } from "../../src/tls/token.ts";

const TOKEN = createToken();
const SECRET = TOKEN.slice("balsa_".length);
const ALL = { depth: null, showHidden: true };

function errorOf(call: () => unknown): Error {
  try {
    call();
  } catch (error) {
    expect(error).toMatchObject({ code: "INVALID_ARGUMENT" });
    return error as Error;
  }
  throw new Error("no error");
}

test.each<[string | URL, ConnectOptions]>([
  [
    "balsa://db-1:5000,db-2,[::1],[::2]:1/\n",
    { endpoints: ["db-1:5000", "db-2:4001", "[::1]:4001", "[::2]:1"] },
  ],
  [new URL("balsa://a?consistency=session"), { endpoints: ["a:4001"], consistency: "session" }],
  [
    "balsa://a?discover=false&deadlineMs=5&limits.statements=7&limits.valueBytes=8",
    {
      endpoints: ["a:4001"],
      discover: false,
      deadlineMs: 5,
      limits: { statements: 7, valueBytes: 8 },
    },
  ],
  [`balsa://:${TOKEN}@a?tls.ca=1`, { endpoints: ["a:4001"], token: TOKEN, tls: { ca: "1" } }],
  [
    `balsa://${TOKEN}@a?tls.ca=/@b/c`,
    { endpoints: ["a:4001"], token: TOKEN, tls: { ca: "/@b/c" } },
  ],
])("URL %# is parsed into the expected options", (url, options) => {
  expect(toConnectOptions(url)).toEqual(options);
  expect(toConnectOptions({ url })).toEqual(options);
});

test("a formatted URL preserves special characters in file paths", () => {
  const options = {
    endpoints: ["[::1]:1", "b:2"],
    tls: { ca: "/a b/+&#%.pem", cert: "c", key: "k" },
  };
  expect(toConnectOptions(formatUrl(options.endpoints, options.tls))).toEqual(options);
});

test("a URL can contain the CA certificate, and is refused if that is cut short", () => {
  const ca = "-----BEGIN CERTIFICATE-----\nab+/???>>>\n-----END CERTIFICATE-----\n";
  const url = formatAppUrl(["a:1"], TOKEN, ca);
  expect(toConnectOptions(url)).toEqual({ endpoints: ["a:1"], token: TOKEN, tls: { ca } });
  expect(() => toConnectOptions(url.slice(0, -5))).toThrow("copy the whole URL");
});

test("explicit options override the URL unless they are undefined or empty", () => {
  const url = `balsa://:${TOKEN}@a?tls.ca=ca&deadlineMs=1`;
  const kept = { endpoints: ["a:4001"], token: TOKEN, tls: { ca: "ca" }, deadlineMs: 1 };
  expect(toConnectOptions(url, { tls: undefined, token: "" })).toEqual(kept);
  expect(toConnectOptions(url, { deadlineMs: 2, tls: { ca: undefined, cert: "c" } })).toEqual({
    ...kept,
    deadlineMs: 2,
    tls: { ca: "ca", cert: "c" },
  });
  errorOf(() => connect(url, { tls: false as never, token: "" }));
  expect(errorOf(() => connect(url, { endpoints: ["b:1"] })).message).toMatch(/with a URL/);
});

test("endpoints can be a comma-separated string with optional ports, and an empty token is ignored", () => {
  const { client } = resolveConnectOptions({ endpoints: " a:1, b", token: "" });
  expect(client).toMatchObject({ endpoints: ["a:1", "b:4001"], tls: null });
});

test.each<[string | undefined, RegExp]>([
  [undefined, /is undefined: is its environment variable set/],
  [" ", /is empty/],
  ["a:4001", /must begin with balsa:/],
  ["balsas://a", /must begin with balsa:.*tls\.ca/],
  ["balsa://", /invalid host at position 1/],
  ["balsa://a,,b", /invalid host at position 2/],
  ["balsa://a:0", /invalid host/],
  ["balsa://::1", /IPv6 addresses in brackets/],
  ["balsa://a/App", /not the name of a database/],
  ["balsa://a/app/more", /not the name of a database/],
  ["balsa://a#?tls.ca=ca", /cannot contain "#"/],
  ["balsa://a?sslmode=require", /unknown parameter "sslmode".*tls\.ca=FILE/],
  ["balsa://a?tls=true", /unknown parameter "tls".*tls\.ca=FILE/],
  ["balsa://a?tls.ca=", /no value for the parameter "tls.ca"/],
  ["balsa://a?tls.cert=c&tls.key=k", /requires the CA certificate/],
  ["balsa://a?__proto__=1", /unknown parameter/],
  ["balsa://a?raw=true&raw=true", /"raw" twice/],
  ["balsa://a?discover=no", /true or false/],
  ["balsa://a?deadlineMs=5s", /"deadlineMs" must be an integer/],
  [`balsa://:${TOKEN}@a`, /requires the tls option/],
  [`balsa://app:${TOKEN}@a`, /has a user name.*balsa:\/\/:TOKEN@HOST/],
])("invalid URL %# (%s) is rejected with a helpful message", (url, message) => {
  expect(errorOf(() => connect(url)).message).toMatch(message);
  expect(errorOf(() => connect({ url })).message).toMatch(message);
  expect(errorOf(() => new ClusterAdmin(url)).message).toMatch(message);
});

test("errors never reveal a secret, wherever it appears in the options", () => {
  const forms = [
    ...["balsa://app:$@a", "balsa://:$@a", "balsa://:$", "balsa://a:$", "postgres://app:$@a"],
    ...["balsa://app:1/$@a", "balsa://app:1?$@a", "balsa://app:1#$@a", "balsa://app:$@$@a"],
    ...["balsa://a?token=$", "balsa://a?password=$", "balsa://a?raw=$", "app:$@a", "balsa:/:$@a"],
  ];
  const urls = [TOKEN, "hunter2"].flatMap((secret) =>
    forms.map((one) => one.replaceAll("$", secret)),
  );
  for (const form of [
    "$",
    "balsa://$",
    "balsa://a?$",
    "balsa://a?integers=$",
    "balsa://a?tls.ca=$",
  ]) {
    urls.push(form.replace("$", TOKEN));
  }
  for (const url of urls) {
    const calls = [
      () => connect(url),
      () => connect({ endpoints: [url] }),
      () => connect({ endpoints: url }),
      () => connect({ endpoints: [[url] as never] }),
      () => connect("balsa://a", { token: url }),
      () => connect("balsa://a", { consistency: url as never }),
      () => new ClusterAdmin({ endpoints: [url] }),
    ];
    for (const call of calls)
      expect(inspect(errorOf(call), ALL)).not.toMatch(new RegExp(`${SECRET}|hunter2`));
  }
});

test("the error for a malformed private key does not reveal the key", async () => {
  const { cert, key } = await createAuthority("CA", 1);
  for (const damaged of [
    btoa(key),
    key.replaceAll(" ", "+"),
    key.split("\n").slice(1, -2).join(""),
  ]) {
    const error = errorOf(() => connect("balsa://a", { tls: { ca: cert, cert, key: damaged } }));
    expect(inspect(error, ALL)).not.toContain(damaged.slice(40, 60));
  }
});

test("inspecting a client or its objects does not reveal the token", async () => {
  const options = { tls: { ca: (await createAuthority("CA", 1)).cert } };
  await using db = connect(`balsa://:${TOKEN}@a`, options);
  const statement = db.prepare("SELECT 1");
  const admin = new ClusterAdmin(`balsa://:${TOKEN}@a`, options);
  const objects = [db, db.blob, statement, statement.iterate(), db.sql`SELECT 1`, admin];
  expect(inspect(objects, ALL)).not.toContain(SECRET);
});
