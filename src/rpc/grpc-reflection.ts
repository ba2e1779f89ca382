/** Server reflection, which lets tools such as grpcurl work without the .proto files. */

import { join } from "node:path";
import { fileURLToPath } from "node:url";
import type { Server } from "@grpc/grpc-js";
import { loadSync, type MessageTypeDefinition } from "@grpc/proto-loader";
import { ReflectionService } from "@grpc/reflection";
import { protoPath as healthProto } from "grpc-health-check";
import descriptor from "protobufjs/ext/descriptor/index.js";
import { packageFile } from "../std/package-files.ts";

const PROTO_DIRECTORY = fileURLToPath(packageFile("proto"));

export function addReflection(grpc: Server): void {
  const files = ["sql.proto", "cluster.proto"].map((name) => join("balsa", "v1", name));
  const definition = loadSync([...files, healthProto], {
    includeDirs: [PROTO_DIRECTORY, join(healthProto, "..", "..", "..")],
    keepCase: true,
  });
  // Every type lists the descriptors of all files, and decoding them once per type would slow down the node's start.
  const type = definition["balsa.v1.Request"] as MessageTypeDefinition<object, object>;
  const fileDescriptorProtos = type.fileDescriptorProtos.map(withValidMaps);
  new ReflectionService({ type: { ...type, fileDescriptorProtos } }).addToServer(grpc);
}

/** Renames map entry types. For a map called `named`, protobufjs generates `Named`, but Go's protobuf requires `NamedEntry`. */
function withValidMaps(bytes: Buffer): Buffer {
  const file = descriptor.FileDescriptorProto.decode(bytes);
  const rename = ({ field = [], nestedType = [] }: descriptor.IDescriptorProto): void => {
    for (const type of nestedType) {
      const map = field.find(({ typeName }) => typeName === type.name);
      if (type.options?.mapEntry !== true || map?.name === undefined) rename(type);
      else {
        type.name = `${map.name.replace(/(?:^|_)(.)/g, (_, first) => first.toUpperCase())}Entry`;
        map.typeName = type.name;
      }
    }
  };
  (file as descriptor.IFileDescriptorProto).messageType?.forEach(rename);
  return Buffer.from(descriptor.FileDescriptorProto.encode(file).finish());
}
