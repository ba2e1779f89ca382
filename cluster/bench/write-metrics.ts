/**
 * Metrics of writes: single rows from one client and from eight, batches, and without our client.
 */

import { Client, credentials, type ServiceError } from "@grpc/grpc-js";
import { ExecuteRequestCodec, ExecuteResponseCodec } from "../../src/wire/generated/codecs.ts";
import { encodeBatch } from "../../src/wire/statement-codec.ts";
import { type Bed, INSERT, TEXT } from "./bed.ts";
import { closedLoop, windows } from "./measure.ts";

const INSTANCES = 8;
const BATCH_ROWS = 100;

/** 100-byte rows under ascending keys, each acknowledged by itself, from one client. */
export async function write(bed: Bed): Promise<void> {
  const insert = bed.db.prepare(INSERT);
  const call = () => insert.run(bed.key(), TEXT);
  await closedLoop(64, bed.settings.warmup, call);
  const meter = await bed.meter();
  for (const callers of bed.settings.callers) {
    const figure = await windows(bed.settings, callers, call, meter);
    bed.print({ metric: "write", clients: callers, ...figure });
  }
}

/** The same from eight clients, so eight connections. */
export async function writeInstances(bed: Bed): Promise<void> {
  const clients = Array.from({ length: INSTANCES }, () => bed.cluster.connect().prepare(INSERT));
  const call = async (caller: number) => {
    await clients[caller % INSTANCES]?.run(bed.key(), TEXT);
  };
  await closedLoop(64, bed.settings.warmup, call);
  const meter = await bed.meter();
  for (const callers of bed.settings.callers.filter((count) => count >= INSTANCES)) {
    const figure = await windows(bed.settings, callers, call, meter);
    bed.print({ metric: "writeInstances", clients: callers, instances: INSTANCES, ...figure });
  }
}

/** A hundred rows a request. */
export async function writeBatch(bed: Bed): Promise<void> {
  const call = async () => {
    const statements = Array.from({ length: BATCH_ROWS }, () => {
      return { sql: INSERT, args: [bed.key(), TEXT] };
    });
    await bed.db.batch(statements);
  };
  await closedLoop(16, bed.settings.warmup, call);
  const meter = await bed.meter();
  for (const callers of bed.settings.callers) {
    const figure = await windows(bed.settings, callers, call, meter);
    bed.print({ metric: "writeBatch", clients: callers, rowsEach: BATCH_ROWS, ...figure });
  }
}

/** Unary gRPC calls, as clients in other languages make them. */
export async function unaryWrite(bed: Bed): Promise<void> {
  const leader = await bed.cluster.leader();
  const client = new Client(leader.endpoint, credentials.createInsecure());
  const call = () => {
    const batch = encodeBatch([{ sql: INSERT, args: [bed.key(), TEXT] }]);
    const numbers = {
      session: 0,
      sequence: 0,
      acknowledgedThrough: 0,
      user: "",
      timeoutMs: 10_000,
    };
    const request = { batch, ...numbers, noForward: true };
    return new Promise<void>((resolve, reject) => {
      const done = (error: ServiceError | null) => (error === null ? resolve() : reject(error));
      const path = "/balsa.v1.Sql/Execute";
      client.makeUnaryRequest(
        path,
        ExecuteRequestCodec.encode,
        ExecuteResponseCodec.decode,
        request,
        done,
      );
    });
  };
  try {
    await closedLoop(64, bed.settings.warmup, call);
    const figure = await windows(bed.settings, 64, call, await bed.meter());
    bed.print({ metric: "unaryWrite", clients: 64, ...figure });
  } finally {
    client.close();
  }
}
