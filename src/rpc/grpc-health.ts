/** The gRPC health service, which is the only service that requires no credentials. */

import {
  type Server,
  type ServerUnaryCall,
  type ServerWritableStream,
  type sendUnaryData,
  status,
} from "@grpc/grpc-js";
import type { NodeService } from "../ports/node-service.ts";
import { alignedInterval } from "../std/aligned-interval.ts";
import {
  decodeHealthRequest,
  encodeHealth,
  encodeHealthList,
  type HealthRequest,
  NOT_SERVING,
  SERVICE_UNKNOWN,
  SERVING,
} from "../wire/health-codec.ts";
import { same } from "../wire/status.ts";
import { isServing } from "./http/health-checks.ts";

const SERVICES = ["", "balsa.v1.Sql", "balsa.v1.Cluster"];
/**
 * Health is also polled because some problems, such as an expired certificate, arise without an
 * event.
 */
const REFRESH_MS = 1_000;

function method(name: string, responseStream: boolean) {
  return {
    path: `/grpc.health.v1.Health/${name}`,
    requestStream: false,
    responseStream,
    requestSerialize: same,
    requestDeserialize: decodeHealthRequest,
    responseSerialize: same,
    responseDeserialize: same,
  };
}

const HEALTH = {
  check: method("Check", false),
  watch: method("Watch", true),
  list: method("List", false),
};

/** @returns a function that stops the updates and reports every service as NOT_SERVING */
export function addHealth(
  grpc: Server,
  node: Pick<NodeService, "status" | "problems" | "watch">,
): () => void {
  const watchers = new Set<ServerWritableStream<HealthRequest, Buffer>>();
  let current = NOT_SERVING;
  const report = (serving: boolean) => {
    const next = serving ? SERVING : NOT_SERVING;
    if (next === current) return;
    current = next;
    for (const watcher of watchers) watcher.write(encodeHealth(current));
  };
  let isStale = false;
  const refresh = () => {
    isStale = false;
    report(isServing(node) && node.status().leader !== 0);
  };
  const latest = () => {
    if (isStale) refresh();
    return current;
  };
  refresh();
  grpc.addService(HEALTH, {
    check({ request }: ServerUnaryCall<HealthRequest, Buffer>, answer: sendUnaryData<Buffer>) {
      if (SERVICES.includes(request.service)) answer(null, encodeHealth(latest()));
      else answer({ code: status.NOT_FOUND, details: "this node has no such service" });
    },
    watch(call: ServerWritableStream<HealthRequest, Buffer>) {
      if (!SERVICES.includes(call.request.service)) {
        call.write(encodeHealth(SERVICE_UNKNOWN));
        return;
      }
      call.write(encodeHealth(latest()));
      watchers.add(call);
      call.on("cancelled", () => watchers.delete(call));
    },
    list(_call: unknown, answer: sendUnaryData<Buffer>) {
      answer(null, encodeHealthList(SERVICES, latest()));
    },
  });
  const forget = node.watch(refresh);
  const timer = alignedInterval(() => {
    // Without watchers, the next call refreshes the status, so that an idle node does not have to.
    if (watchers.size > 0) refresh();
    else isStale = true;
  }, REFRESH_MS);
  return () => {
    timer.cancel();
    forget();
    isStale = false;
    report(false);
  };
}
