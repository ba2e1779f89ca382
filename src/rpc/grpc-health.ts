/**
 * gRPC's health service, the only one that needs no credentials.
 *
 * The implementation in grpc-health-check keeps every service name that was ever watched, so only its definition is used.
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
/** Some problems begin without an event, such as the expiry of a certificate. */
const REFRESH_MS = 1_000;

type Request = { readonly service: string };
type Response = { readonly status: string };

/** @returns a function that ends it: then no service is SERVING */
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
