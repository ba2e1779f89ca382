/** Tests that nodes only connect if their platforms match. See also peer-transport.slow.test.ts. */

import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { afterEach, expect, test } from "vitest";
import type { Extension } from "../../src/model/extension.ts";
import { formatAddress } from "../../src/rpc/addresses.ts";
import { describeExtensions } from "../../src/rpc/peer/extension-sets.ts";
import { ownPlatform, platformConflict, versionConflict } from "../../src/rpc/peer/platform.ts";
import { encodePeerFrame, PEER_VERSION } from "../../src/wire/peer-codec.ts";
import { bundled } from "../support/clusters/bundle.ts";
import { bindListener, closeEverything, eventually, helloOf, startPeerNode } from "./loopback.ts";

afterEach(closeEverything);

test("ownPlatform detects the architecture, C library and SQLite binding", () => {
  expect(ownPlatform().host).toMatch(/^\S+ (glibc|musl|darwin|win32) \(math [0-9a-f]{8}\)$/);
  expect(ownPlatform().engine).toMatch(/^better-sqlite3 \d+\.\d+\.\d+/);
});

test("a processor without FMA has another fingerprint, because glibc then rounds differently", {
  tags: ["linux"],
}, () => {
  const code = `console.log((await import("${bundled("src/rpc/peer/platform.ts")}")).ownPlatform().host)`;
  const hostWith = (GLIBC_TUNABLES: string) =>
    execFileSync(process.execPath, ["--input-type=module", "-e", code], {
      env: { GLIBC_TUNABLES },
      encoding: "utf8",
    }).trim();
  const { host } = ownPlatform();
  const usesFma =
    host.startsWith("x64 glibc") && /\bfma\b/.test(readFileSync("/proc/cpuinfo", "utf8"));
  expect(hostWith("")).toBe(host);
  expect(hostWith("glibc.cpu.hwcaps=-FMA,-FMA4,-AVX2") !== host).toBe(usesFma);
});

test("a different architecture is a platform conflict, but an unknown one is not", () => {
  const mine = { host: "x64 glibc", engine: "e 1", extensions: [] };
  expect(platformConflict(mine, mine)).toBeNull();
  expect(platformConflict(mine, { host: "", engine: "", extensions: [] })).toBeNull();
  const conflict = platformConflict(mine, { host: "arm64 musl", engine: "e 1", extensions: [] });
  expect(conflict).toMatch(/arm64 musl.*x64 glibc.*run all nodes on the same/);
});

test("mismatched SQLite extensions cause a conflict that lists the differences", () => {
  const extension = (name: string, facts: Partial<Extension> = {}): Extension => {
    return { name, path: "", sha256: "aa", entry: null, deterministic: false, ...facts };
  };
  const on = (...extensions: readonly Extension[]) => ownPlatform(describeExtensions(extensions));
  const mine = on(extension("a name"), extension("b"));
  expect(
    platformConflict(mine, on(extension("a name", { path: "/x" }), extension("b"))),
  ).toBeNull();
  const conflict = (...other: readonly Extension[]) => platformConflict(mine, on(...other));
  expect(conflict()).toMatch(
    /a name is loaded here but not there, b is loaded here but not.*same extension files/,
  );
  expect(platformConflict(ownPlatform(), mine)).toMatch(/a name is loaded there but not here/);
  expect(conflict(extension("a name"), extension("b", { sha256: "bb" }))).toMatch(
    /: b has a different SHA-256 \(here aa, there bb\);/,
  );
  expect(conflict(extension("a name", { deterministic: true }), extension("b"))).toMatch(
    /: a name is declared differently \(here undeclared, there deterministic\);/,
  );
  expect(conflict(extension("a name"), extension("b", { entry: "f" }))).toMatch(
    /: b has a different entry point \(here -, there f\);/,
  );
  const long = platformConflict(mine, { ...mine, extensions: ["x".repeat(9_000), ""] });
  expect(long?.length).toBeLessThan(1_000);
});

test("a different SQLite version is not a platform conflict", () => {
  const mine = { host: "x64 glibc", engine: "e 1", extensions: [] };
  expect(platformConflict(mine, { ...mine, engine: "e 2" })).toBeNull();
});

test("a node of a release before 0.4.0 is refused with the reason, and one of 0.4.0 is accepted", () => {
  for (const older of [{}, { commandVersion: 8 }])
    expect(versionConflict({ version: PEER_VERSION, ...older })).toMatch(
      /before 0\.4\.0.*stop all nodes/,
    );
  expect(versionConflict({ version: PEER_VERSION, commandVersion: 9 })).toBeNull();
});

test("a node does not connect to a peer with a different architecture or extensions", async () => {
  const listener = await bindListener();
  const other = await bindListener();
  const hello = { ...helloOf(2), ...ownPlatform(), version: PEER_VERSION, to: 1 };
  let answers = 0;
  other.open({
    http2: (socket) => socket.destroy(),
    peer: (socket) => {
      answers += 1;
      socket.on("error", () => undefined);
      // The first two hellos are incompatible, and the third one matches.
      const extensions = answers === 1 ? ["x aa - undeclared"] : [];
      const host = answers === 2 ? "arm64 musl" : hello.host;
      socket.write(encodePeerFrame("hello", { ...hello, extensions, host }));
    },
  });
  const peers = new Map([[2, formatAddress(other.address)]]);
  const one = startPeerNode({ id: 1, listener, peers });
  await eventually(() => expect(one.transport.counts().get(2)?.connected).toBe(true));
  expect(answers).toBeGreaterThanOrEqual(3);
  expect(one.recorder.of("unreachable").length).toBeGreaterThanOrEqual(2);
});

test("a peer of an old release is reported as a problem, until it is replaced", async () => {
  const [listener, other] = [await bindListener(), await bindListener()];
  const hello = { ...helloOf(2), ...ownPlatform(), version: PEER_VERSION, to: 1 };
  let commandVersion: number | undefined = 8;
  other.open({
    http2: (socket) => socket.destroy(),
    peer: (socket) => {
      socket.on("error", () => undefined);
      socket.write(encodePeerFrame("hello", { ...hello, commandVersion }));
    },
  });
  const peers = new Map([[2, formatAddress(other.address)]]);
  const { transport } = startPeerNode({ id: 1, listener, peers });
  const message = expect.stringMatching(/^node 1 refuses node 2 .*a release before 0.4.0/);
  await eventually(() => expect(transport.problems()).toMatchObject([{ message }]));
  commandVersion = hello.commandVersion;
  await eventually(() => expect(transport.problems()).toEqual([]));
});
