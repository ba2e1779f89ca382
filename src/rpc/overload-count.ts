/** Counts OVERLOADED errors at the point where they leave the node, so that none are missed. */

import type { ServerInterceptingCall, ServerInterceptor } from "@grpc/grpc-js";
import type { Monitor } from "../ports/monitor.ts";
import { sentFailure } from "../wire/status.ts";

/**
 * Reports the failure that ends a gRPC call. The stream and HTTP handlers report per-request
 * failures themselves.
 */
export function reportFailures(monitor: Pick<Monitor, "sent">): ServerInterceptor {
  return (_method, call) => {
    const sendStatus = call.sendStatus.bind(call);
    call.sendStatus = (status) => {
      const why = status.metadata == null ? null : sentFailure({ metadata: status.metadata });
      if (why !== null) monitor.sent(why);
      sendStatus(status);
    };
    return call as ServerInterceptingCall;
  };
}
