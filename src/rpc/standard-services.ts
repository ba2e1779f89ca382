/** gRPC's health and reflection services. Each is loaded by its first call, because parsing .proto files slows down a start. */

import type { ServerHttp2Stream } from "node:http2";
import type { Server } from "@grpc/grpc-js";
import type { Logger } from "../ports/environment.ts";
import type { NodeService } from "../ports/node-service.ts";
import { messageOf } from "../std/error-message.ts";

interface Service {
  readonly prefix: string;
  /** The maximum size of a call's requests. They contain only names, while gRPC's single limit must allow the largest write. */
  readonly bytesMax: number;
  readonly add: () => Promise<void>;
  added?: Promise<void>;
}

export class StandardServices {
  readonly #services: readonly Service[];
  readonly #logger: Logger;
  #stopHealth = () => {};
  #isClosed = false;

  constructor(grpc: Server, node: NodeService, logger: Logger) {
    const addHealth = async () => {
      this.#stopHealth = (await import("./grpc-health.ts")).addHealth(grpc, node);
      if (this.#isClosed) this.#stopHealth();
    };
    const addReflection = async () => (await import("./grpc-reflection.ts")).addReflection(grpc);
    this.#logger = logger;
    this.#services = [
      { prefix: "/grpc.health.", bytesMax: 1024, add: addHealth },
      { prefix: "/grpc.reflection.", bytesMax: 16 * 1024, add: addReflection },
    ];
  }

  /** Calls `handle` as soon as the stream's service has been added, which is at once for Balsa's own services. */
  prepare(stream: ServerHttp2Stream, path: string, handle: () => void): void {
    const service = this.#services.find(({ prefix }) => path.startsWith(prefix));
    if (service === undefined) return handle();
    service.added ??= service.add().catch((error) => {
      this.#logger.error({ error: messageOf(error) }, "cannot load a gRPC service");
    });
    void service.added.then(() => {
      if (stream.destroyed || stream.closed) return void stream.destroy();
      handle();
      let left = service.bytesMax;
      stream.on("data", ({ length }: Buffer) => {
        left -= length;
        if (left < 0) stream.destroy();
      });
    });
  }

  /** Reports every service as NOT_SERVING from now on. */
  close(): void {
    this.#isClosed = true;
    this.#stopHealth();
  }
}
