/** Tests access control without a network, including delegated calls and changes to the users. */

import type { IncomingMessage } from "node:http";
import { Socket } from "node:net";
import { Metadata, type ServerInterceptingCall } from "@grpc/grpc-js";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type { Users } from "../../src/model/users.ts";
import { Access, type Caller } from "../../src/rpc/access/access.ts";
import type { NodeTls } from "../../src/rpc/node-tls.ts";
import { permittedOptions } from "../../src/rpc/sql/write-gate.ts";
import { createToken, hashToken } from "../../src/tls/token.ts";
import { encodeCatalogAnswer } from "../../src/wire/catalog-codec.ts";
import { sentFailure } from "../../src/wire/status.ts";
import { FakeNode } from "./fake-node.ts";
import { eventually, SILENT } from "./loopback.ts";

const WRITER: Caller = { user: "writer", role: "write", delegation: null };
const READER: Caller = { user: "reader", role: "read", delegation: null };
const TENANT_TOKEN = createToken();
const TENANT = { sha256: hashToken(TENANT_TOKEN), database: "acme", role: "write", expiresMs: 0 };
const TLS = { allowsPlain: false } as NodeTls;
let users: Users | null;
let access: Access;
let notify: () => void;
const node: ConstructorParameters<typeof Access>[0]["node"] = {
  status: () => new FakeNode().current,
  users: () => users,
  isMember: (id) => id === 2,
  isRemoved: false,
  watch: (changed) => {
    notify = changed as () => void;
    return () => {};
  },
  query: ({ tokens }, sink) => {
    const found = tokens?.keys.includes(TENANT.sha256) ? [TENANT] : [];
    sink.chunk(encodeCatalogAnswer(found), true, { node: 1, index: 1, lagMs: 0 });
    return { fetch: () => {}, cancel: () => {} };
  },
};

beforeEach(() => {
  users = { roles: { reader: "read", writer: "write" }, tokens: {} };
  access = new Access({ node, tls: TLS, logger: SILENT });
});
afterEach(() => {
  access.close();
  vi.useRealTimers();
});

/** Starts a call, without credentials by default. */
function begin(path: string, token = "", certificate = "", metadata = new Metadata()) {
  if (token !== "") metadata.set("authorization", `Bearer ${token}`);
  const sendStatus = vi.fn();
  const listener = { onReceiveMetadata: vi.fn(), onReceiveHalfClose: vi.fn(), onCancel: vi.fn() };
  const client = { finish: () => {} };
  const call = {
    start: (to: typeof listener) => {
      client.finish = to.onReceiveHalfClose;
      to.onReceiveMetadata(metadata);
    },
    getAuthContext: () =>
      certificate === ""
        ? {}
        : { sslPeerCertificate: { subjectaltname: `URI:balsa://*/${certificate}` } },
    getPeer: () => "client",
    sendStatus,
  };
  const method = { path, responseStream: /Connect|Watch/.test(path) };
  const checked = access.interceptor(
    method as Parameters<typeof access.interceptor>[0],
    call as unknown as ServerInterceptingCall,
  );
  checked.start(listener as unknown as Parameters<typeof checked.start>[0]);
  return { ...listener, ...client, sendStatus, metadata };
}

test.each([
  ["node/2", "for:certificate:writer", "10.0.0.9:5"],
  ["client/writer", "", "client"],
])(
  "a call with certificate %j and token %j that claims to be relayed gets the client address %s",
  (certificate, token, clientAddress) => {
    const metadata = new Metadata();
    metadata.set("balsa-relayed-for", "10.0.0.9:5");
    const call = begin("/balsa.v1.Sql/Connect", token, certificate, metadata);
    expect(access.callerOf(call)).toMatchObject({ user: "writer", clientAddress, isRelay: false });
  },
);

test.each([
  ["node/2", "", ""],
  ["node/2", "for:certificate:writer", "writer"],
  ["node/2", "for:certificate:reader", null],
  ["node/2", "for:certificate:removed", null],
  ["node/2", `for:token:${"0".repeat(64)}`, null],
  ["node/2", "for:node:3", null],
  ["node/3", "", null],
  ["node/3", "for:certificate:writer", null],
  ["client/writer", "for:certificate:admin", null],
  ["", "for:certificate:admin", null],
])("a write with certificate %j and token %j runs as user %j", async (certificate, token, user) => {
  vi.useFakeTimers();
  const call = begin("/balsa.v1.Sql/Execute", token, certificate);
  await vi.advanceTimersByTimeAsync(10_000);
  expect(call.sendStatus.mock.calls.length > 0 ? null : access.callerOf(call).user).toBe(user);
});

test("a call whose user is removed before its request is complete is never executed", () => {
  const call = begin("/balsa.v1.Sql/Execute", "", "client/writer");
  users = { roles: {}, tokens: {} };
  call.finish();
  expect(call.sendStatus).toHaveBeenCalledOnce();
  expect(call.onReceiveHalfClose).not.toHaveBeenCalled();
});

test("removing a user closes that user's streams immediately but does not abort a running write", () => {
  const stream = begin("/balsa.v1.Sql/Connect", "", "client/writer");
  const write = begin("/balsa.v1.Sql/Execute", "", "client/writer");
  write.finish();
  users = { roles: {}, tokens: {} };
  notify();
  expect(stream.onCancel).toHaveBeenCalledOnce();
  expect(write.sendStatus).not.toHaveBeenCalled();
});

test("every administrative call is written to the audit log, even during a flood of refusals", () => {
  const info = vi.fn();
  access.close();
  access = new Access({ node, tls: TLS, logger: { ...SILENT, info } });
  for (let count = 0; count < 100; count += 1) {
    access.writeDenial(READER);
    begin("/balsa.v1.Cluster/SetSetting", "", "client/admin");
  }
  expect(info).toHaveBeenCalledTimes(100);
});

test("a user with the write role can write, but one with the read role cannot", () => {
  expect(access.writeDenial(READER)).toMatchObject({ code: "PERMISSION_DENIED" });
  expect(access.writeDenial(WRITER)).toBeNull();
});

test("gRPC does not read any messages from an unauthenticated caller", async () => {
  vi.useFakeTimers();
  const { onReceiveMetadata, sendStatus } = begin("/balsa.v1.Sql/Execute");
  await vi.advanceTimersByTimeAsync(10_000);
  expect(sendStatus.mock.calls).toMatchObject([
    [{ details: expect.stringMatching(/^UNAUTHENTICATED/) }],
  ]);
  // gRPC only starts reading messages once it has received the metadata.
  expect(onReceiveMetadata).not.toHaveBeenCalled();
});

test("a node accepts a token that it learns about while catching up with the leader", async () => {
  vi.useFakeTimers();
  access.close();
  const token = createToken();
  const behind: typeof node = {
    ...node,
    query: (call, sink) => {
      const known = { [hashToken(token)]: { user: "writer", expiresMs: 0 } };
      users = { roles: { writer: "write" }, tokens: known };
      return node.query(call, sink);
    },
  };
  access = new Access({ node: behind, tls: TLS, logger: SILENT });
  const { onReceiveMetadata, sendStatus } = begin("/balsa.v1.Sql/Execute", token);
  await vi.advanceTimersByTimeAsync(10_000);
  expect(sendStatus).not.toHaveBeenCalled();
  expect(onReceiveMetadata).toHaveBeenCalledOnce();
});

test("a health watch stays open without credentials", () => {
  vi.useFakeTimers();
  access.close();
  access = new Access({ node, tls: TLS, logger: SILENT });
  const { onReceiveMetadata, sendStatus } = begin("/grpc.health.v1.Health/Watch");
  vi.advanceTimersByTime(10_000);
  expect(onReceiveMetadata).toHaveBeenCalledOnce();
  expect(sendStatus).not.toHaveBeenCalled();
});

test("the audit log records the path of a refused request but not its query string", async () => {
  const warn = vi.fn();
  access.close();
  access = new Access({ node, tls: TLS, logger: { ...SILENT, warn } });
  const request = { socket: new Socket(), headers: {}, url: "/metrics?token=balsa_secret" };
  await access.http(request as IncomingMessage);
  expect(warn.mock.calls).toMatchObject([
    [{ method: "/metrics" }, expect.stringMatching(/^credentials/)],
  ]);
});

test("a second connection from the same host and port is closed", () => {
  const sockets = [new Socket(), new Socket()];
  for (const socket of sockets) access.connected(socket);
  expect(sockets.map(({ destroyed }) => destroyed)).toEqual([false, true]);
});

test.each([
  ["that has never caught up", { lagMs: -1 }, false, "UNAVAILABLE"],
  ["that was removed", {}, true, "NOT_SERVING"],
  ["that has only lost its leader", {}, false, "UNAUTHENTICATED"],
])(
  "a node %s refuses an unknown token with the appropriate code",
  async (_name, state, isRemoved, code) => {
    access.close();
    vi.useFakeTimers();
    const status = () => ({ ...node.status(), ...state });
    const query = () => {
      throw new Error("no leader");
    };
    access = new Access({ node: { ...node, status, query, isRemoved }, tls: TLS, logger: SILENT });
    const { sendStatus } = begin("/balsa.v1.Cluster/Status", createToken());
    await vi.advanceTimersByTimeAsync(1_000);
    const refusal = sentFailure(sendStatus.mock.calls[0]?.[0]);
    expect(refusal?.code).toBe(code);
    expect(refusal?.facts["relay"]).toBe(code === "UNAUTHENTICATED" ? undefined : "1");
  },
);

test("a removed node reports its status but does not serve any of its data", () => {
  access.close();
  access = new Access({ node: { ...node, isRemoved: true }, tls: TLS, logger: SILENT });
  const served = ["Status", "Export", "CheckResult", "Users", "Statements", "Activity"].filter(
    (method) => {
      const call = begin(`/balsa.v1.Cluster/${method}`, "", "client/admin");
      return call.sendStatus.mock.calls.length === 0;
    },
  );
  expect(served).toEqual(["Status"]);
});

/**
 * Starts a call with a token for the database "acme", and waits until it is admitted or refused.
 */
async function beginAsTenant(path: string) {
  users = { roles: {}, tokens: {}, revocations: 0 };
  const call = begin(path, TENANT_TOKEN);
  const { sendStatus, onReceiveMetadata } = call;
  await eventually(() =>
    expect([...sendStatus.mock.calls, ...onReceiveMetadata.mock.calls]).toHaveLength(1),
  );
  return call;
}

test("a token for one database is denied every other database", async () => {
  const caller = access.callerOf(await beginAsTenant("/balsa.v1.Sql/Connect"));
  expect(access.databaseDenial(caller, "acme")).toBeNull();
  for (const database of ["other", "main", "*", undefined])
    expect(access.databaseDenial(caller, database)?.code).toBe("PERMISSION_DENIED");
});

test.each(["Statements", "Activity"])(
  "a token for one database cannot call %s, although its role would allow that",
  async (method) => {
    const { sendStatus } = await beginAsTenant(`/balsa.v1.Cluster/${method}`);
    expect(sendStatus.mock.calls[0]?.[0].details).toContain("acme");
  },
);

test("a token for one database is admitted over HTTP only by a handler that checks the database", async () => {
  users = { roles: {}, tokens: {}, revocations: 0 };
  const headers = { authorization: `Bearer ${TENANT_TOKEN}` };
  const request = { socket: new Socket(), headers, url: "/" } as IncomingMessage;
  expect(await access.http(request)).toMatchObject({ code: "PERMISSION_DENIED" });
  expect(await access.http(request, "database")).toMatchObject({ database: "acme" });
});

test("only the admin certificate can vouch, because the node's list of users may be outdated", () => {
  const token = createToken();
  const vouch = (bearer: string, certificate: string) => {
    const { sendStatus } = begin("/balsa.v1.Cluster/Vouch", bearer, certificate);
    return sendStatus.mock.calls[0]?.[0].details ?? "admitted";
  };
  const tokens = { [hashToken(token)]: { user: "boss", expiresMs: 0 } };
  for (const known of [{ roles: { boss: "admin" }, tokens }, null]) {
    users = known as Users | null;
    expect(vouch("", "client/admin")).toBe("admitted");
    expect(vouch(token, "")).toMatch(/only the admin certificate/);
    expect(vouch(token, "node/9")).toMatch(/only the admin certificate/);
    expect(vouch("", "client/boss")).toMatch(/only the admin certificate/);
    expect(vouch("", "node/2")).toMatch(/only the admin certificate/);
  }
});

test("only an administrator's write can exceed the node's time limit", () => {
  const asked = { database: "acme", longRunning: true };
  expect(permittedOptions(asked, WRITER)).toEqual({ database: "acme" });
  expect(permittedOptions(asked, { ...WRITER, role: "admin" })).toEqual(asked);
});
