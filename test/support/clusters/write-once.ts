/** Sends one write as a plain gRPC call, without the client library's retries. */

import type { Client, ServiceError } from "@grpc/grpc-js";
import { ExecuteRequestCodec, ExecuteResponseCodec } from "../../../src/wire/generated/codecs.ts";
import { encodeBatch } from "../../../src/wire/statement-codec.ts";

/** If `noForward` is set, a follower refuses the write instead of forwarding it to the leader. */
export function writeOnce(
  client: Client,
  sql: string,
  noForward: boolean,
): Promise<"applied" | ServiceError> {
  const batch = encodeBatch([{ sql, args: [] }]);
  const numbers = { session: 0, sequence: 0, acknowledgedThrough: 0, user: "", timeoutMs: 60_000 };
  return new Promise((resolve) => {
    client.makeUnaryRequest(
      "/balsa.v1.Sql/Execute",
      ExecuteRequestCodec.encode,
      ExecuteResponseCodec.decode,
      { batch, ...numbers, noForward },
      (error: ServiceError | null) => resolve(error ?? "applied"),
    );
  });
}
