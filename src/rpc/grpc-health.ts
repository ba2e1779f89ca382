/**
 * The gRPC health service, which is the only service that requires no credentials.
 *
 * Only the service definition of grpc-health-check is used, because its implementation retains every name that was ever
 * watched.
 */

import {
  type Server,
  type ServerUnaryCall,
  type ServerWritableStream,
  type sendUnaryData,
  status,
} from "@grpc/grpc-js";
import { service } from "grpc-health-check";
import type { NodeService } from "../ports/node-service.ts";
import { isServing } from "./http/health-checks.ts";

const SERVICES = ["", "balsa.v1.Sql", "balsa.v1.Cluster"];
/** Health is also polled because some problems, such as an expired certificate, arise without an event. */
const REFRESH_MS = 1_000;

type Request = { readonly service: string };
type Response = { readonly status: string };

/** @returns a function that stops the updates and reports every service as NOT_SERVING */
export function addHealth(
  grpc: Server,
  node: Pick<NodeService, "status" | "problems" | "watch">,
): () => void {
  const watchers = new Set<ServerWritableStream<Request, Response>>();
  let current: Response = { status: "" };
  const report = (serving: boolean) => {
    const next = serving ? "SERVING" : "NOT_SERVING";
    if (next === current.status) return;
    current = { status: next };
    for (const watcher of watchers) watcher.write(current);
  };
  const refresh = () => report(isServing(node) && node.status().leader !== 0);
  refresh();
  grpc.addService(service, {
    check({ request }: ServerUnaryCall<Request, Response>, answer: sendUnaryData<Response>) {
      if (SERVICES.includes(request.service)) answer(null, current);
      else answer({ code: status.NOT_FOUND, details: "this node has no such service" });
    },
    watch(call: ServerWritableStream<Request, Response>) {
      if (!SERVICES.includes(call.request.service)) {
        call.write({ status: "SERVICE_UNKNOWN" });
        return;
      }
      watchers.add(call);
      call.on("cancelled", () => watchers.delete(call));
      call.write(current);
    },
    list(_call: unknown, answer: sendUnaryData<object>) {
      answer(null, { statuses: Object.fromEntries(SERVICES.map((name) => [name, current])) });
    },
  });
  const forget = node.watch(refresh);
  const timer = setInterval(refresh, REFRESH_MS).unref();
  return () => {
    clearInterval(timer);
    forget();
    report(false);
  };
}
