/** Server reflection, which lets tools such as grpcurl work without the .proto files. */

import { join } from "node:path";
import { setImmediate as nextTurn } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import type { Server } from "@grpc/grpc-js";
import type { MessageTypeDefinition } from "@grpc/proto-loader";
import type Descriptor from "protobufjs/ext/descriptor/index.js";
import type { Logger } from "../ports/environment.ts";
import { messageOf } from "../std/error-message.ts";
import { packageFile } from "../std/package-files.ts";

/**
 * Adds the service unless the server has it. A failure is logged, and the next call tries again.
 */
export type AddReflection = () => Promise<void>;

/**
 * Reflection is loaded on first use, because that takes a quarter of the time that a node needs to
 * start.
 */
export function lazyReflection(grpc: Server, logger: Logger): AddReflection {
  let added: Promise<void> | null = null;
  return () => {
    added ??= addReflection(grpc).catch((error) => {
      added = null;
      logger.error({ error: messageOf(error) }, "cannot load gRPC reflection");
    });
    return added;
  };
}

/** Works in several turns of the event loop, so that the node keeps sending heartbeats. */
async function addReflection(grpc: Server): Promise<void> {
  const { default: descriptor } = await import("protobufjs/ext/descriptor/index.js");
  await nextTurn();
  const { loadSync } = await import("@grpc/proto-loader");
  await nextTurn();
  const { protoPath: healthProto } = await import("grpc-health-check");
  const { ReflectionService } = await import("@grpc/reflection");
  await nextTurn();
  const files = ["sql.proto", "cluster.proto"].map((name) => join("balsa", "v1", name));
  const definition = loadSync([...files, healthProto], {
    includeDirs: [fileURLToPath(packageFile("proto")), join(healthProto, "..", "..", "..")],
    keepCase: true,
  });
  await nextTurn();
  // Every type lists the descriptors of all files, so one type is enough.
  const type = definition["balsa.v1.Request"] as MessageTypeDefinition<object, object>;
  const fileDescriptorProtos = type.fileDescriptorProtos.map((file) => corrected(descriptor, file));
  const service = new ReflectionService({ type: { ...type, fileDescriptorProtos } });
  await nextTurn();
  service.addToServer(grpc);
}

/**
 * Corrects what Go's protobuf rejects in the descriptors of protobufjs. The entry type of a map
 * called `named` must be `NamedEntry` instead of `Named`, and a reserved range must exclude its
 * end.
 */
function corrected(descriptor: typeof Descriptor, bytes: Buffer): Buffer {
  const file = descriptor.FileDescriptorProto.decode(bytes);
  const correct = ({
    field = [],
    nestedType = [],
    reservedRange = [],
  }: Descriptor.IDescriptorProto): void => {
    for (const range of reservedRange) range.end = (range.end ?? 0) + 1;
    for (const type of nestedType) {
      const map = field.find(({ typeName }) => typeName === type.name);
      if (type.options?.mapEntry !== true || map?.name === undefined) correct(type);
      else {
        type.name = `${map.name.replace(/(?:^|_)(.)/g, (_, first) => first.toUpperCase())}Entry`;
        map.typeName = type.name;
      }
    }
  };
  (file as Descriptor.IFileDescriptorProto).messageType?.forEach(correct);
  return Buffer.from(descriptor.FileDescriptorProto.encode(file).finish());
}
