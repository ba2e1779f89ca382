/** Tests the complete server, including health, reflection, the shared port and binding errors. */

import { mkdtempSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Client, ClientDuplexStream, ClientReadableStream } from "@grpc/grpc-js";
import { protoPath as healthProto } from "grpc-health-check";
import type protobuf from "protobufjs";
import descriptor from "protobufjs/ext/descriptor/index.js";
import { afterEach, describe, expect, test } from "vitest";
import { ClusterAdmin } from "../../src/client/index.ts";
import { BalsaError } from "../../src/model/errors.ts";
import { problem } from "../../src/model/problems.ts";
import { formatAddress } from "../../src/rpc/addresses.ts";
import { NodeTls } from "../../src/rpc/node-tls.ts";
import { PeerTransport } from "../../src/rpc/peer/peer-transport.ts";
import { type RunningServer, startServer } from "../../src/rpc/server.ts";
import { certificateOf, writeCertificates } from "../../src/tls/certificate-files.ts";
import type { TlsOptions } from "../../src/tls/credentials.ts";
import {
  ask,
  FakeNode,
  type Loose,
  loadService,
  MONITOR,
  newClient,
  serve,
  sqlClient,
} from "./fake-node.ts";
import {
  bindListener,
  closeEverything,
  closeLater,
  EventRecorder,
  eventually,
  helloOf,
  readIndex,
  SILENT,
  stopTransport,
} from "./loopback.ts";

afterEach(closeEverything);

interface HealthClient extends Client {
  Check(request: object, answer: (error: Loose, response: Loose) => void): void;
  List(request: object, answer: (error: Loose, response: Loose) => void): void;
  Watch(request: object): ClientReadableStream<Loose>;
}

function healthClient(server: RunningServer): HealthClient {
  const include = join(healthProto, "..", "..", "..");
  return newClient(loadService([healthProto], [include], "grpc.health.v1.Health"), server.address);
}

describe("health", () => {
  test.each(["", "balsa.v1.Sql", "balsa.v1.Cluster"])(
    "service %j is SERVING only while the node has a leader and is available",
    async (service) => {
      const node = new FakeNode();
      const client = healthClient(await serve(node));
      const seen: string[] = [];
      const watch = client.Watch({ service });
      watch.on("data", ({ status }) => seen.push(status));
      watch.on("error", () => {});
      const expectLast = (status: string) => {
        return eventually(async () => {
          const checked = await ask((answer) => client.Check({ service }, answer));
          expect(checked.status).toBe(status);
          expect(seen.at(-1)).toBe(status);
        });
      };
      await expectLast("SERVING");
      node.become({ leader: 0, leaderAddress: undefined });
      await expectLast("NOT_SERVING");
      node.become({ leader: 2 });
      await expectLast("SERVING");
      node.become({ unavailableReason: "its data differ from the others'" });
      await expectLast("NOT_SERVING");
      expect(seen).toEqual(["SERVING", "NOT_SERVING", "SERVING", "NOT_SERVING"]);
      watch.cancel();
    },
  );

  test("a health check finds a problem that arose without an event, even if nothing watches", async () => {
    const node = new FakeNode();
    const client = healthClient(await serve(node));
    node.reported = [problem("CERTIFICATE_INVALID", "the certificate has expired", "renew it")];
    const check = () => ask((answer) => client.Check({ service: "" }, answer));
    await expect.poll(check).toEqual({ status: "NOT_SERVING" });
  });

  test("the list of services has the status of each", async () => {
    const client = healthClient(await serve(new FakeNode()));
    const serving = { status: "SERVING" };
    const { statuses } = await ask((answer) => client.List({}, answer));
    expect(statuses).toEqual({ "": serving, "balsa.v1.Sql": serving, "balsa.v1.Cluster": serving });
  });

  test("a health check for an unknown service fails with NOT_FOUND", async () => {
    const client = healthClient(await serve(new FakeNode()));
    await expect(ask((answer) => client.Check({ service: "x" }, answer))).rejects.toThrow(
      /NOT_FOUND/,
    );
  });
});

describe("reflection", () => {
  const root = join(
    createRequire(import.meta.url).resolve("@grpc/reflection/package.json"),
    "../build/proto/grpc/reflection",
  );

  test.each(["v1", "v1alpha"])(
    "reflection %s lists and describes the services",
    async (version) => {
      const server = await serve(new FakeNode());
      const name = `grpc.reflection.${version}.ServerReflection`;
      const path = join(root, version, "reflection.proto");
      const client = newClient<Loose>(loadService([path], [root], name), server.address);
      const stream: ClientDuplexStream<object, Loose> = client.ServerReflectionInfo();
      const answers: Loose[] = [];
      stream.on("data", (answer) => answers.push(answer));
      stream.on("error", () => {});
      stream.write({ list_services: "*" });
      stream.write({ file_containing_symbol: "balsa.v1.Sql" });
      stream.write({ file_containing_symbol: "balsa.v1.Cluster.Status" });
      await eventually(() => expect(answers).toHaveLength(3));
      const services = answers[0].list_services_response.service.map((one: Loose) => one.name);
      for (const service of ["balsa.v1.Sql", "balsa.v1.Cluster", "grpc.health.v1.Health"]) {
        expect(services).toContain(service);
      }
      for (const answer of answers.slice(1)) {
        const [file] = answer.file_descriptor_response.file_descriptor_proto;
        const text = Buffer.from(file).toString("latin1");
        expect(text).toContain("balsa.v1");
        expect(text).toMatch(/StatusResponse/);
        expect(text).toMatch(/ExecuteRequest/);
        // grpcurl gets field names from here, and rejects a map whose entry type is named
        // incorrectly.
        expect(text).toContain("timeout_ms");
        const { messageType = [] } = descriptor.FileDescriptorProto.decode(
          file,
        ) as descriptor.IFileDescriptorProto;
        const maps = messageType.flatMap(({ field = [], nestedType = [] }) =>
          nestedType
            .filter(({ options }) => options?.mapEntry)
            .map(({ name }) => `${field.find(({ typeName }) => typeName === name)?.name}: ${name}`),
        );
        expect(maps).toContain("named: NamedEntry");
        expect(maps.filter((map) => !/^(?!undefined)\w+: \w+Entry$/.test(map))).toEqual([]);
        const ranges = messageType.flatMap(({ reservedRange = [] }) => reservedRange);
        expect(new Set(ranges.map(({ start = 0, end = 0 }) => end - start))).toEqual(new Set([1]));
      }
      stream.end();
    },
  );
});

describe("one port", () => {
  test("a single port serves both peers and gRPC", async () => {
    const listeners = [await bindListener(), await bindListener()] as const;
    const peers = new Map(listeners.map(({ address }, at) => [at + 1, formatAddress(address)]));
    const recorders = [new EventRecorder(), new EventRecorder()] as const;
    const transports = [1, 2].map((id) => new PeerTransport({ id, peers, logger: SILENT }));
    for (const [at, transport] of transports.entries()) {
      const listen = listeners[at as 0 | 1];
      await serve(new FakeNode(), { listen, peers: transport });
      transport.start(recorders[at as 0 | 1], () => helloOf(at + 1));
      closeLater(() => stopTransport(transport));
    }
    await eventually(() => expect(recorders[1].of("hello")).toHaveLength(2));
    transports[0]?.send(2, [readIndex(1, 2, 3)], 0);
    const client = sqlClient(listeners[1].address);
    const response = await ask((answer) => client.Execute({ batch: {} }, answer));
    expect(response.index).toBe(1);
    await eventually(() => expect(recorders[1].received()).toEqual([readIndex(1, 2, 3)]));
  });

  test("a server with certificates that binds its own port accepts only TLS connections", async () => {
    const dir = mkdtempSync(join(tmpdir(), "balsa-tls-"));
    closeLater(async () => rmSync(dir, { recursive: true }));
    await writeCertificates({ dir, nodes: new Map([[1, []]]), clients: [], days: 1 });
    const files = certificateOf(dir, "node-1");
    const tls = new NodeTls({ id: 1, files, allowsPlain: false, logger: SILENT });
    const { address } = await serve(new FakeNode(), { tls });
    const statusWith = async (more: { readonly tls?: TlsOptions }) => {
      const admin = new ClusterAdmin({ endpoints: [formatAddress(address)], ...more });
      closeLater(async () => admin.close());
      return (await admin.status()).nodes[0];
    };
    expect((await statusWith({ tls: files }))?.status?.role).toBe("leader");
    expect((await statusWith({}))?.error?.message).toMatch(/accepts only TLS connections/);
  });

  test("starting a server on a port that is in use fails with UNAVAILABLE", async () => {
    const { address } = await serve(new FakeNode());
    const again = startServer({
      listen: address,
      node: new FakeNode(),
      monitor: MONITOR,
      peers: null,
      logger: SILENT,
    });
    await expect(again).rejects.toThrow(BalsaError);
    await expect(again).rejects.toMatchObject({
      code: "UNAVAILABLE",
      facts: { system: "EADDRINUSE" },
    });
  });

  test("a server without a peer transport closes peer connections and keeps serving clients", async () => {
    const server = await serve(new FakeNode());
    const peers = new Map([[2, formatAddress(server.address)]]);
    const transport = new PeerTransport({ id: 1, peers, logger: SILENT });
    const recorder = new EventRecorder();
    transport.start(recorder, () => helloOf(1));
    closeLater(() => stopTransport(transport));
    await eventually(() => expect(recorder.of("unreachable")[0]?.how).toBe("other"));
    const client = sqlClient(server.address);
    await ask((answer) => client.Execute({ batch: {} }, answer));
  });
});

test("the .proto files describe exactly the methods that are served", async () => {
  const { CLUSTER_METHODS, SQL_METHODS } = await import("../../src/wire/generated/methods.ts");
  const { loadProto } = await import("../wire/schema.ts");
  const described = ["balsa.v1.Sql", "balsa.v1.Cluster"].flatMap((name) => {
    const service: protobuf.Service = loadProto().lookupService(name);
    return service.methodsArray.map((method) => {
      const streams = [method.requestStream === true, method.responseStream === true];
      return [`/${name}/${method.name}`, ...streams];
    });
  });
  const served = [...Object.values(SQL_METHODS), ...Object.values(CLUSTER_METHODS)].map(
    (method) => {
      return [method.path, method.requestStream, method.responseStream];
    },
  );
  expect(served.sort()).toEqual(described.sort());
});
