/**
 * Streams the digests of main or of a few named databases, table by table, as of a snapshot that the client triggers. They are
 * read by a child process, which stops when the client disconnects.
 */

import type { ServerDuplexStream } from "@grpc/grpc-js";
import { BalsaError } from "../../model/errors.ts";
import type { NodeService } from "../../ports/node-service.ts";
import type { DigestScope, RunningDigest, SnapshotFiles } from "../../ports/snapshot.ts";
import { DigestRequestCodec, DigestResponseCodec } from "../../wire/generated/codecs.ts";
import type { DigestResponse } from "../../wire/generated/messages.ts";
import { toGrpc } from "../../wire/status.ts";
import { asFailure } from "../grpc-calls.ts";
import { currentIndex } from "./export-stream.ts";

export type DigestCall = ServerDuplexStream<Buffer, Buffer>;

const EMPTY: Omit<DigestResponse, "kind"> = {
  node: 0,
  index: 0,
  term: 0,
  table: "",
  rows: 0,
  hash: "",
  damage: "",
};

export function serveDigest(
  call: DigestCall,
  node: NodeService,
  files: SnapshotFiles | null,
): void {
  let running: RunningDigest | null = null;
  let isOpening = false;
  let isOver = false;
  const { id } = node.status();
  const send = (kind: DigestResponse["kind"], facts: Partial<DigestResponse>) => {
    if (isOver) return;
    call.write(DigestResponseCodec.encode({ ...EMPTY, kind, node: id, ...facts }));
  };
  const end = (error: unknown) => {
    if (isOver) return;
    isOver = true;
    if (error === null) call.end();
    else call.emit("error", toGrpc(asFailure(error)));
    running?.cancel();
  };
  const start = (scope: DigestScope) => {
    if (files === null)
      return end(new BalsaError("UNAVAILABLE", "the node is not ready or is stopping"));
    running = files.digest(scope, {
      ready: () => send("ready", {}),
      opened: ({ index, term }) => send("opened", { index, term }),
      progress: (table, rows) => send("progress", { table, rows }),
      table: ({ name, rows, hash }) => send("table", { table: name, rows, hash }),
      damage: (damage) => send("damage", { damage }),
      unchecked: (damage) => send("unchecked", { damage }),
      ended: (error, digests) => {
        if (error === null) send("done", { next: digests?.next });
        end(error);
      },
    });
  };
  call.on("data", (message: Buffer) => {
    if (isOver) return;
    try {
      const { deep, from, open } = DigestRequestCodec.decode(message);
      if (running === null) start({ deep, from });
      if (!open || isOpening) return;
      isOpening = true;
      // Wait until the database contains every write acknowledged so far.
      currentIndex(node).then(() => running?.open(), end);
    } catch (error) {
      end(error);
    }
  });
  const gone = () => {
    isOver = true;
    running?.cancel();
  };
  call.on("cancelled", gone);
  call.on("error", gone);
  call.on("close", gone);
  call.on("end", () => {
    if (!isOpening)
      end(
        new BalsaError(
          "INVALID_ARGUMENT",
          "the stream ended before the client sent an open request",
        ),
      );
  });
}
